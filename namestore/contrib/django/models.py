"""namestore's two tables. Only `namestore.claims` reads and writes them."""

from __future__ import annotations

from django.db import models

from namestore.claims import SOURCES, TABLE


class Claim(models.Model):
    """A change of a name that was committed, and that the registry may not have settled yet."""

    id: models.CharField[str, str] = models.CharField(primary_key=True, max_length=64)

    class Meta:
        """The table has the same name in all frameworks."""

        db_table = TABLE
        default_permissions = ()


class Source(models.Model):
    """A column that has names in a namespace. Reconciling must read it before it releases any."""

    id: models.CharField[str, str] = models.CharField(primary_key=True, max_length=64)
    namespace: models.CharField[str, str] = models.CharField(max_length=255)
    schema_name: models.CharField[str, str] = models.CharField(max_length=255)
    table_name: models.CharField[str, str] = models.CharField(max_length=255)
    column_name: models.CharField[str, str] = models.CharField(max_length=255)

    class Meta:
        """The table has the same name in all frameworks."""

        db_table = SOURCES
        default_permissions = ()
