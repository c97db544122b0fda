"""A dump of only rows, loaded into tables that the application's migrations have created."""

from collections.abc import Callable

import psycopg
import pytest

from tests.support.protected import Site, table_name

pytestmark = [pytest.mark.slow, pytest.mark.full]

NewSite = Callable[..., Site]

# psql would wait for the end of these parentheses if it read the rule as SQL.
SEVERAL_LINES = "(note IS NULL\n OR note <> 'it''s; (gone')"


def migrations(table: str) -> str:
    return (
        f"CREATE TABLE {table} (id serial PRIMARY KEY, name text, note text); "
        f"CREATE TABLE posts (id serial PRIMARY KEY, author integer REFERENCES {table})"
    )


def site_with_rows(new_site: NewSite, table: str, *options: str) -> Site:
    site = new_site()
    site.start_agents()
    site.run(migrations(table))
    site.protect(f"{table}.name", *options)
    site.run(f"INSERT INTO {table} (name) VALUES ('ann'), ('bob')")
    site.run(f"INSERT INTO posts (author) SELECT id FROM {table}")
    return site


def assert_all_rows_arrive(site: Site, table: str, *dump_options: str) -> None:
    """Dumps the rows, and loads them with a plain `psql`, whose exit code says nothing."""
    file, url = f"{site.name}.sql", site.server.new_database()
    site.server.run("pg_dump", "-a", *dump_options, "-f", file, site.url_of("postgres"))
    with psycopg.connect(url, autocommit=True) as new:
        new.execute(migrations(table))
        site.server.run("psql", "-X", "-d", url, "-f", file)
        for each in (table, "posts"):
            for query in (f"TABLE {each} ORDER BY id", f"SELECT last_value FROM {each}_id_seq"):
                assert new.execute(query).fetchall() == site.root.execute(query).fetchall()


@pytest.mark.parametrize(
    "options",
    (
        (),
        ("--where", SEVERAL_LINES),
        ("--where", r"note IS DISTINCT FROM E'it\'s'"),
        ("--where", "note IS NULL", "--home", "(id > 0\n OR id < 0)"),
    ),
)
def test_all_rows_arrive_without_namestores_tables(
    new_site: NewSite, options: tuple[str, ...]
) -> None:
    t = table_name()
    site = site_with_rows(new_site, t, *options)
    for dump_options in ((), ("--inserts",), ("--disable-triggers",)):
        assert_all_rows_arrive(site, t, *dump_options)


def as_version_1(site: Site) -> None:
    site.root.execute(
        "DROP TABLE namestore_data.scope_prefixes, namestore_data.zz_end; "
        "UPDATE namestore_data.settings SET version = 1; "
        "UPDATE namestore_data.rules SET condition = ltrim(condition, chr(10))"
    )


def test_repeating_protect_brings_this_to_version_1_and_keeps_its_triggers(
    new_site: NewSite,
) -> None:
    t = table_name()
    site = site_with_rows(new_site, t, "--where", SEVERAL_LINES)
    as_version_1(site)
    site.root.execute("CREATE PUBLICATION everything FOR ALL TABLES")
    triggers = f"SELECT oid FROM pg_trigger WHERE tgrelid = '{t}'::regclass ORDER BY oid"
    before = site.run(triggers)
    assert "'everything'" in site.protect(f"{t}.name", "--where", SEVERAL_LINES)
    assert site.run(triggers) == before
    assert_all_rows_arrive(site, t)
    assert f"--where {SEVERAL_LINES!r}" in site.try_protect(f"{t}.name").text


def test_unprotect_removes_all_of_version_1(new_site: NewSite) -> None:
    t = table_name()
    site = site_with_rows(new_site, t)
    as_version_1(site)
    assert site.unprotect(f"{t}.name").code == 0
    assert site.run("SELECT to_regnamespace('namestore_data')") == [None]
