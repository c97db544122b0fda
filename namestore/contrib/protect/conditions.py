"""Checks the conditions of --where and --home, and turns them into SQL for the triggers.

namestore parses no SQL. It puts the condition into a temporary function, and lets PostgreSQL print
that function and list what it depends on. All of that is rolled back.

Triggers have only PostgreSQL's own schema in their search path, but the user writes a condition as
the application reads it. That matters for two types:

- An enum. `state = 'open'::state` must become `state = 'open'::public.state`.
- citext. Without the operators of its extension, `kind = 'user'` is still valid, but compares with
  case. A row with the kind 'User' would be in the application's unique index, and have no name.

Invariant: a condition depends only on the row. It uses no setting of the session, and no function,
cast or operator that another role could change.
"""

import functools
import re
from typing import Any, NamedTuple

import psycopg

from namestore._platform.terminal import tell
from namestore.errors import ConfigError

_INVALID_SQL = (psycopg.ProgrammingError, psycopg.DataError, psycopg.NotSupportedError)
# As in `email <> ''`, whose result does not depend on case.
_COMPARED_WITH_EMPTY_TEXT = re.compile(r"((?:=|<>)\s*'')(?!'|\s*::)")


class _Parsed(NamedTuple):
    """What PostgreSQL makes of a condition.

    Attributes:
        sql: The condition for the row `new`, with the schema of each object that is not built in.
        columns: The columns that it uses.
        custom: Describes each function, operator or type that its owner could redefine.
        uses_citext: One of those belongs to the extension citext.
    """

    sql: str
    columns: list[str]
    custom: list[str]
    uses_citext: bool


def checked_condition(
    db: psycopg.Connection[Any], table: str, where: str | None, option: str
) -> tuple[str | None, list[str]]:
    """Checks the user's condition, and returns it as SQL for the row `new`, with its columns.

    For `deleted_at IS NULL`, it returns ("(new.deleted_at IS NULL)", ["deleted_at"]). Without a
    condition, it returns (None, []). `table` is quoted for SQL.

    Raises:
        ConfigError: The condition depends on more than the row, or the triggers would read it
            differently than an index does. The message names `option`.
    """
    if not where:
        return None, []
    schemas = _schemas_of_types(db, table)
    try:
        try:
            parsed = _parse(db, table, where, [])
        except psycopg.errors.UndefinedObject:  # such as an enum without its schema
            parsed = _parse(db, table, where, schemas)
        if parsed.uses_citext:
            raise ConfigError(_advice_on_citext(option))
        if parsed.custom:
            raise ConfigError(
                f"{option} uses the {parsed.custom[0]}, which could be redefined; use only "
                "built-in functions, operators and types"
            )
        _try_in_index(db, table, parsed.sql)
    except _INVALID_SQL as error:
        raise ConfigError(
            f"{option} must be a condition that a partial index allows: "
            f"{error.diag.message_primary}"
        ) from None
    if schemas and _ignores_case_in_index(db, table, where, schemas):
        # A protected column must be able to get its triggers back after a migration.
        if not _is_stored(db, table, where):
            raise ConfigError(_advice_on_citext(option))
        _warn_once(f"{table} keeps its condition, but {_advice_on_citext(option)}")
    return parsed.sql, parsed.columns


def _schemas_of_types(db: psycopg.Connection[Any], table: str) -> list[str]:
    """Returns the quoted schemas of the table's enums and citext, also in domains and arrays."""
    rows = db.execute(
        """
        WITH RECURSIVE used (oid) AS (
            SELECT atttypid FROM pg_attribute WHERE attrelid = %s::regclass
            UNION SELECT unnest(ARRAY[typbasetype, typelem]) FROM used JOIN pg_type USING (oid)
        ) SELECT DISTINCT typnamespace::regnamespace::text FROM used JOIN pg_type USING (oid)
        WHERE typtype = 'e' OR typname = 'citext' ORDER BY 1
        """,
        [table],
    )
    return [schema for (schema,) in rows]


def _parse(db: psycopg.Connection[Any], table: str, where: str, schemas: list[str]) -> _Parsed:
    """Lets PostgreSQL read a condition with `schemas` in the search path, without evaluating it."""
    with db.transaction(force_rollback=True):
        # A date in the printed text must mean the same to each writer, whatever its settings.
        db.execute("SET LOCAL DateStyle = ISO; SET LOCAL IntervalStyle = iso_8601")
        # Other roles can create functions in `schemas`. So namestore's own queries must not run
        # while these schemas are in the search path.
        db.execute(f"SET LOCAL search_path = {', '.join(['pg_catalog', *schemas, 'pg_temp'])}")
        # With a second table in FROM, the dummy `other`, PostgreSQL prints `new.deleted_at`
        # instead of just `deleted_at`. The line break is there in case the condition ends with
        # an SQL comment, which would hide the rest of the line.
        db.execute(
            "CREATE FUNCTION pg_temp.new() RETURNS boolean RETURN "
            f"(SELECT ({where}\n) AS condition FROM {table} AS new, (SELECT) AS other)"
        )
        db.execute("SET LOCAL search_path = pg_catalog, pg_temp")
        (text,) = db.execute("SELECT pg_get_functiondef('pg_temp.new'::regproc)").fetchall()[0]
        # One row for each thing that the condition depends on. A column gives its name. A function,
        # operator or type that its owner could redefine gives a description. Built-in objects are
        # not in pg_depend. Enums are harmless, and give neither. The third value is `uses_citext`.
        dependencies = db.execute(
            """
            SELECT attname, CASE WHEN refclassid::regclass::text IN ('pg_proc', 'pg_operator')
                OR refclassid = 'pg_type'::regclass AND NOT EXISTS (
                    SELECT FROM pg_type WHERE typtype = 'e' AND refobjid IN (oid, typarray))
                THEN pg_describe_object(refclassid, refobjid, 0) END,
                EXISTS (
                    SELECT FROM pg_depend AS member JOIN pg_extension ON oid = member.refobjid
                    WHERE member.deptype = 'e' AND extname = 'citext'
                        AND member.classid = used.refclassid AND used.refobjid IN (
                            member.objid, (SELECT typarray FROM pg_type WHERE oid = member.objid)))
            FROM pg_depend AS used
            LEFT JOIN pg_attribute ON attrelid = refobjid AND attnum = refobjsubid
            WHERE classid = 'pg_proc'::regclass AND objid = 'pg_temp.new'::regproc
            """
        ).fetchall()
    return _Parsed(
        sql=text.partition("SELECT ")[2].rpartition(" AS condition")[0],
        columns=[column for column, _, _ in dependencies if column],
        custom=[description for _, description, _ in dependencies if description],
        uses_citext=any(is_of_citext for _, _, is_of_citext in dependencies),
    )


def _try_in_index(db: psycopg.Connection[Any], table: str, condition: str) -> None:
    """Raises PostgreSQL's error if a condition reads another table, the clock or a setting."""
    with db.transaction(force_rollback=True):
        # PostgreSQL refuses a partial index with such a condition. The index is put on an empty
        # table with the same columns, which is called `new` because the condition says `new.…`.
        db.execute(f"CREATE TEMP TABLE new (LIKE {table})")
        db.execute(f"CREATE INDEX ON pg_temp.new ((1)) WHERE {condition}")


def _ignores_case_in_index(
    db: psycopg.Connection[Any], table: str, where: str, schemas: list[str]
) -> bool:
    """Returns True if the application would read a condition with an operator of citext."""
    where = _COMPARED_WITH_EMPTY_TEXT.sub(r"\1::text", where)
    try:
        return _parse(db, table, where, schemas).uses_citext
    except _INVALID_SQL:
        return False  # no index of the application can have this condition


def _is_stored(db: psycopg.Connection[Any], table: str, where: str) -> bool:
    """Returns True if a rule of this table, or of one that it may replace, has this condition."""
    query = (
        "SELECT FROM rules WHERE (tab = %s::regclass OR is_in_doubt(id)) "
        "AND ltrim(%s, chr(10)) IN (ltrim(condition, chr(10)), ltrim(home, chr(10)))"
    )
    return bool(db.execute(query, [table, where]).fetchall())


def _advice_on_citext(option: str) -> str:
    return (
        f"{option} compares citext, and triggers cannot ignore case as that type does; cast the "
        "column to text, and write lower(kind::text) = 'user' in place of kind = 'User'. "
        "Cast an array to text[], which compares with case, and do the same in your unique index"
    )


@functools.cache
def _warn_once(message: str) -> None:
    """Prints a warning. One run of `protect` checks each condition several times."""
    tell(f"warning: {message}")
