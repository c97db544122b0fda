"""SQL that reads and writes a column's value without a conversion by a driver or a framework.

Invariant: within `exact_session`, writing what `selected` has read gives the same value. Values of
simple types have one form in all kinds of database.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from namestore.claims._catalogue import Catalogue, Column, Reader

_INTEGER = "(tiny|small|medium|big)?int(eger)?"
_SIMPLE = re.compile(
    rf"({_INTEGER}|bool(ean)?|uuid|date|(var|bp)?char|character varying|(tiny|medium|long)?text)"
    r"(\(\d+\))?( unsigned)?"
)
_SELECTED_IN_POSTGRESQL = {
    **dict.fromkeys(("smallint", "integer", "bigint"), "{}"),
    "boolean": "CAST({} AS integer)",
    "uuid": "replace(CAST({} AS text), '-', '')",
}
_SELECTED_IN_MYSQL = {
    **dict.fromkeys(("date", "time", "datetime", "timestamp", "json"), "CAST({} AS CHAR)"),
    "float": "{} + 0e0",  # the server would print only six digits
    "bit": "{} + 0",
    "uuid": "replace(CAST({} AS CHAR), '-', '')",
}
_POSTGRESQL_SETTINGS = {
    "TimeZone": "UTC",
    "DateStyle": "ISO",
    "IntervalStyle": "postgres",
    "extra_float_digits": "3",
    "bytea_output": "hex",
}


def is_simple(column: Column) -> bool:
    """Returns True if the column's values mean the same in another kind of database."""
    return bool(_SIMPLE.fullmatch(column.type.lower()))


def selected(reader: Reader, column: Column) -> str:
    """Returns the expression that reads a column."""
    name = Catalogue(reader).quoted(column.name)
    if reader.vendor == "sqlite":
        return f"+{name}"  # the driver converts only plain columns
    if reader.vendor == "postgresql":
        return _SELECTED_IN_POSTGRESQL.get(column.type, "CAST({} AS text)").format(name)
    return _SELECTED_IN_MYSQL.get(column.type, "{}").format(name)


def placeholder(reader: Reader, column: Column) -> str:
    """Returns the expression that turns a `parameter` into a value of the column."""
    if reader.vendor == "postgresql":
        return f"CAST(CAST(%s AS text) AS {column.type.replace('%', '%%')})"
    return "%s"


def parameter(reader: Reader, value: Any) -> Any:
    """Returns the parameter for a value that `selected` has read."""
    return str(value) if reader.vendor == "postgresql" and value is not None else value


@contextmanager
def exact_session(reader: Reader) -> Iterator[None]:
    """Makes the text of a value independent of the session's settings, such as its time zone."""
    if reader.vendor == "postgresql":
        read = ", ".join(f"current_setting('{name}')" for name in _POSTGRESQL_SETTINGS)
        write = ", ".join(f"set_config('{name}', %s, true)" for name in _POSTGRESQL_SETTINGS)
        (before,) = reader.query(f"SELECT {read}", ())
        reader.query(f"SELECT {write}", list(_POSTGRESQL_SETTINGS.values()))
        yield  # after an error, the rollback restores the settings
        reader.query(f"SELECT {write}", before)
    elif reader.vendor == "sqlite":
        yield
    else:
        (before,) = reader.query("SELECT @@time_zone", ())
        reader.query("SET time_zone = '+00:00'", ())
        try:
            yield
        finally:
            reader.query("SET time_zone = %s", before)
