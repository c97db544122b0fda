"""Creates namestore's three tables."""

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
        migrations.CreateModel(
            name="Source",
            fields=[
                ("id", models.CharField(max_length=64, primary_key=True, serialize=False)),
                ("namespace", models.CharField(max_length=255)),
                ("schema_name", models.CharField(max_length=255)),
                ("table_name", models.CharField(max_length=255)),
                ("column_name", models.CharField(max_length=255)),
            ],
            options={"db_table": "namestore_sources", "default_permissions": ()},
        ),
        migrations.CreateModel(
            name="State",
            fields=[
                ("id", models.CharField(max_length=64, primary_key=True, serialize=False)),
                ("value", models.CharField(max_length=255)),
            ],
            options={
                "db_table": "namestore_state",
                "base_manager_name": "objects",
                "default_permissions": (),
            },
        ),
    )
