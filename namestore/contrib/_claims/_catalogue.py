"""Asks a database about its own tables, past any framework."""

from collections.abc import Sequence
from typing import Any, NamedTuple, Protocol

from namestore.contrib._claims._table import Connection

__all__ = ["Catalogue", "Reader", "TableName"]


class Reader(Connection, Protocol):
    """A connection that can also return whole rows."""

    def query(self, sql: str, parameters: Sequence[Any]) -> Sequence[Sequence[Any]]:
        """Runs a statement on a plain cursor, with `%s` for a parameter and `%%` for a percent.

        The parameters and the rows have the values of the driver, which no framework converts.
        """
        ...


class TableName(NamedTuple):
    """A table, without quotes. An empty schema is the one that a query would use."""

    schema: str
    name: str


# For a schema, which may be empty, and a table: the schema that has the table.
_POSTGRESQL = """SELECT nspname FROM pg_class JOIN pg_namespace ON pg_namespace.oid = relnamespace
    WHERE pg_class.oid = to_regclass(
        concat_ws('.', quote_ident(nullif(%s, '')), quote_ident(%s)))"""
_MYSQL = """SELECT table_schema FROM information_schema.tables
    WHERE table_schema = coalesce(nullif(%s, ''), DATABASE()) AND table_name = %s"""
_SQLITE = """SELECT schema FROM pragma_table_list
    WHERE schema = coalesce(nullif(%s, ''), schema) AND name = %s COLLATE NOCASE"""
_QUERIES = {"postgresql": _POSTGRESQL, "sqlite": _SQLITE, "mysql": _MYSQL, "mariadb": _MYSQL}


class Catalogue:
    """The description of one database, as one connection sees it now."""

    def __init__(self, reader: Reader) -> None:
        self._reader, self.vendor = reader, reader.vendor
        self._query = _QUERIES[reader.vendor]

    def quoted(self, *names: str) -> str:
        """Returns a name, or a schema and a name, as `Reader.query` needs it."""
        quote = "`" if self._query is _MYSQL else '"'
        parts = (quote + name.replace(quote, quote * 2) + quote for name in names)
        return ".".join(parts).replace("%", "%%")

    def find(self, table: TableName) -> TableName | None:
        """Returns a table with its schema. None: the connection sees no such table."""
        for (schema,) in self._reader.query(self._query, table):
            return TableName(schema, table.name)
        return None
