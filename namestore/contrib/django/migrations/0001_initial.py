"""Creates the table of claims."""

from django.db import migrations, models


class Migration(migrations.Migration):
    """The first migration."""

    initial = True
    operations = (
        migrations.CreateModel(
            name="Claim",
            fields=[("id", models.CharField(max_length=64, primary_key=True, serialize=False))],
            options={"db_table": "namestore_claims", "default_permissions": ()},
        ),
    )
