"""A connection of SQLAlchemy, as the claims protocol needs it."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import AbstractContextManager

import sqlalchemy as sa

# The key in the `info` of columns, sessions and connections, and in execution options.
KEY = "namestore"
# The execution option with the schema of the table of claims.
SCHEMA = "namestore_schema"


class Connection:
    """A `namestore.claims.Connection`."""

    def __init__(self, connection: sa.Connection) -> None:
        is_mariadb = getattr(connection.dialect, "is_mariadb", False)
        self.vendor = "mariadb" if is_mariadb else connection.dialect.name
        self.schema: str | None = connection.get_execution_options()[SCHEMA]
        self._connection = connection

    @property
    def in_transaction(self) -> bool:
        return self._connection.in_transaction()

    def execute(self, sql: str, parameters: Mapping[str, str]) -> Sequence[str]:
        # SQLAlchemy refuses a cached statement if the keys of the map have changed.
        options = {"schema_translate_map": None}
        result = self._connection.execute(sa.text(sql), parameters, execution_options=options)
        return result.scalars().all() if result.returns_rows else ()

    def atomic(self) -> AbstractContextManager[object]:
        connection = self._connection
        return connection.begin_nested() if connection.in_transaction() else connection.begin()
