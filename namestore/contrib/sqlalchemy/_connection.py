"""A connection of SQLAlchemy, as the claims protocol needs it."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from contextlib import AbstractContextManager
from itertools import count
from typing import Any

import sqlalchemy as sa

# The key in the `info` of columns, sessions and connections, and in execution options.
KEY = "namestore"
# The execution option with the schema of the table of claims.
SCHEMA = "namestore_schema"


class Connection:
    """A `namestore.claims.Connection`, and a `Reader`."""

    def __init__(self, connection: sa.Connection) -> None:
        dialect: Any = connection.dialect
        self.vendor = "mariadb" if dialect.name == "mysql" and dialect.is_mariadb else dialect.name
        self.schema: str | None = connection.get_execution_options()[SCHEMA]
        self._connection = connection

    @property
    def in_transaction(self) -> bool:
        return self._connection.in_transaction()

    def execute(self, sql: str, parameters: Mapping[str, str]) -> Sequence[str]:
        return [row[0] for row in self._rows(sql, parameters)]

    def query(self, sql: str, parameters: Sequence[Any]) -> Sequence[Sequence[Any]]:
        places, literal = count(), {"%%": "%", ":": r"\:"}
        sql = re.sub("%%|%s|:", lambda found: literal.get(found[0]) or f":p{next(places)}", sql)
        return self._rows(sql, {f"p{place}": each for place, each in enumerate(parameters)})

    def _rows(self, sql: str, parameters: Mapping[str, Any]) -> Sequence[Sequence[Any]]:
        # SQLAlchemy refuses a cached statement if the keys of the map have changed.
        options = {"schema_translate_map": None}
        result = self._connection.execute(sa.text(sql), parameters, execution_options=options)
        return result.all() if result.returns_rows else ()

    def atomic(self) -> AbstractContextManager[object]:
        connection = self._connection
        return connection.begin_nested() if connection.in_transaction() else connection.begin()
