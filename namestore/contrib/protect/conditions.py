"""Checks the conditions of --where and --home, and turns them into SQL for the triggers.

Invariant: a condition depends only on the row. It uses no setting of the session, and no function,
cast or operator that another role could change.
"""

from typing import Any

import psycopg

from namestore.errors import ConfigError


def checked_condition(
    db: psycopg.Connection[Any], table: str, where: str | None, option: str
) -> tuple[str | None, list[str]]:
    """Checks the user's condition, and returns it as SQL for the row `new`, with its columns.

    For `deleted_at IS NULL`, it returns ("(new.deleted_at IS NULL)", ["deleted_at"]). Without a
    condition, it returns (None, []). `table` is quoted for SQL.

    namestore parses no SQL. It puts the condition into a temporary function, and lets PostgreSQL
    print that function and list what it depends on. All of that is rolled back.

    Raises:
        ConfigError: The condition depends on more than the row. The message names `option`.
    """
    if not where:
        return None, []
    try:
        with db.transaction(force_rollback=True):
            # A date in the printed text must mean the same to each writer, whatever its settings.
            db.execute("SET LOCAL DateStyle = ISO; SET LOCAL IntervalStyle = iso_8601")
            # With a second table in FROM, the dummy `other`, PostgreSQL prints `new.deleted_at`
            # instead of just `deleted_at`. The line break is there in case the condition ends with
            # an SQL comment, which would hide the rest of the line.
            db.execute(
                "CREATE FUNCTION pg_temp.new() RETURNS boolean RETURN "
                f"(SELECT ({where}\n) AS condition FROM {table} AS new, (SELECT) AS other)"
            )
            (text,) = db.execute("SELECT pg_get_functiondef('pg_temp.new'::regproc)").fetchall()[0]
            condition = text.partition("SELECT ")[2].rpartition(" AS condition")[0]
            # List what the condition depends on, as pairs. A column gives (its name, NULL). A
            # function, operator or type that its owner could redefine gives (NULL, a description).
            # Built-in objects are not in pg_depend. Enums are harmless, and give (NULL, NULL).
            dependencies = db.execute(
                """
                SELECT attname, CASE WHEN refclassid::regclass::text IN ('pg_proc', 'pg_operator')
                    OR refclassid = 'pg_type'::regclass AND NOT EXISTS (
                        SELECT FROM pg_type WHERE typtype = 'e' AND refobjid IN (oid, typarray))
                    THEN pg_describe_object(refclassid, refobjid, 0) END
                FROM pg_depend
                LEFT JOIN pg_attribute ON attrelid = refobjid AND attnum = refobjsubid
                WHERE classid = 'pg_proc'::regclass AND objid = 'pg_temp.new'::regproc
                """
            ).fetchall()
            for _, custom in dependencies:
                if custom:
                    raise ConfigError(
                        f"{option} uses the {custom}, which could be redefined; use only built-in "
                        "functions, operators and types"
                    )
            # PostgreSQL refuses a partial index whose condition reads another table, the clock or a
            # setting. So creating such an index tests the condition. The index is put on an empty
            # table with the same columns, which is called `new` because the condition says `new.…`.
            db.execute(f"CREATE TEMP TABLE new (LIKE {table})")
            db.execute(f"CREATE INDEX ON pg_temp.new ((1)) WHERE {condition}")
    except (psycopg.ProgrammingError, psycopg.DataError, psycopg.NotSupportedError) as error:
        raise ConfigError(
            f"{option} must be a condition that a partial index allows: "
            f"{error.diag.message_primary}"
        ) from None
    return condition, [column for column, _ in dependencies if column]
