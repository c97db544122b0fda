"""The table of claims. Only `namestore.claims` reads and writes it."""

from __future__ import annotations

from django.db import models

from namestore.claims import TABLE


class Claim(models.Model):
    """A change of a name that was committed, and that the registry may not have settled yet."""

    id: models.CharField[str, str] = models.CharField(primary_key=True, max_length=64)

    class Meta:
        """The table has the same name in all frameworks."""

        db_table = TABLE
        default_permissions = ()
