"""Triggers read a condition, and name an index, as the application's own indexes do."""

import pytest

from namestore import NameStore
from namestore.contrib.protect import conditions
from tests.support.protected import TAKEN, Site, held, new_table, refusal, table_name

pytestmark = [pytest.mark.slow, pytest.mark.full]

WITH_CITEXT = "(id serial, name citext, kind citext, nested {t}_kind, kinds citext[], state {t}_s)"


def table_with_citext(site: Site) -> str:
    t = table_name()
    site.root.execute("CREATE EXTENSION IF NOT EXISTS citext")
    site.run(f"CREATE DOMAIN {t}_kind AS citext; CREATE TYPE {t}_s AS ENUM ('on', 'off')")
    site.run(f"CREATE TABLE {t} {WITH_CITEXT.format(t=t)}")
    return t


def test_a_condition_can_cast_to_an_enum_without_its_schema(names: NameStore, eu: Site) -> None:
    t = table_name()
    # namestore has a table called progress, and so a type.
    eu.run(
        f'CREATE SCHEMA "{t} s"; CREATE TYPE "{t} s"."Region" AS ENUM (\'eu\', \'us\'); '
        "CREATE TYPE progress AS ENUM ('new', 'on', 'off'); "
        f'CREATE DOMAIN {t}_regions AS "{t} s"."Region"[]; '
        f"CREATE TABLE {t} (id serial, name text, state progress, regions {t}_regions); "
        f"CREATE UNIQUE INDEX {t}_own ON {t} (name) WHERE state IN ('new', 'on')"
    )
    (where,) = eu.run(
        f"SELECT pg_get_expr(indpred, indrelid) FROM pg_index WHERE indrelid = '{t}'::regclass"
    )
    assert "'::progress" in where
    eu.protect(f"{t}.name", "--where", where, "--home", "regions[1] = 'eu'::\"Region\"")
    eu.run(f"INSERT INTO {t} VALUES (1, 'a', 'on', '{{eu}}'), (2, 'b', 'off', '{{eu}}')")
    assert held(names, t).keys() == {"a"}
    assert eu.fails(f"INSERT INTO {t} VALUES (3, 'c', 'on', '{{us}}')") == "42501"


def test_a_comparison_of_citext_is_refused_until_it_says_how_to_treat_case(
    names: NameStore, eu: Site
) -> None:
    t = table_with_citext(eu)
    for option, condition in (
        ("--home", "kind = 'user'"),
        ("--where", "kind = 'user'::citext"),
        ("--where", "nested IN ('user', 'staff')"),
        ("--where", "kind IS DISTINCT FROM 'bot'"),
        ("--where", "name <> '' AND kind LIKE 'u%'"),
        ("--where", "strpos(kind, 'bot') = 0"),
        ("--where", "'user' = ANY (kinds)"),
        ("--where", "kinds @> '{user}'"),
        ("--where", f"state = 'on'::{t}_s AND kind = 'user'"),
    ):
        ran = eu.try_protect(f"{t}.name", option, condition)
        assert (ran.code, "lower(kind::text)" in ran.text) == (2, True), (condition, ran.text)

    advised = "lower(kind::text) = 'user' AND 'a' = ANY (kinds::text[])"
    eu.protect(f"{t}.name", "--where", f"name <> '' AND nested IS NULL AND {advised}")
    eu.run(f"INSERT INTO {t} (name, kind, kinds) VALUES ('a', 'User', '{{a}}'), ('b', '', '{{a}}')")
    assert held(names, t).keys() == {"a"}


def test_a_stored_comparison_of_citext_can_be_repeated_and_corrected(
    names: NameStore, eu: Site
) -> None:
    t = table_with_citext(eu)
    with pytest.MonkeyPatch.context() as patch:  # 0.5 accepted the condition
        patch.setattr(conditions, "_ignores_case_in_index", lambda *_: False)
        eu.protect(f"{t}.name", "--where", "kind = 'user'")
    eu.run(f"INSERT INTO {t} (name, kind) VALUES ('a', 'user'), ('b', 'User')")

    said = eu.protect(f"{t}.name", "--where", "kind = 'user'")
    assert said.count("lower(kind::text)") == 1
    assert held(names, t).keys() == {"a"}
    eu.protect(f"{t}.name", "--where", "lower(kind::text) = 'user'")
    assert held(names, t).keys() == {"a", "b"}


def test_a_refusal_names_only_an_index_that_makes_the_column_unique(
    names: NameStore, eu: Site
) -> None:
    t = new_table(eu, columns="(id serial, name text, email text)")
    names.register(f"{t}:far")
    for index, definition, expected in (
        ("a", "(email) INCLUDE (name)", "name_key"),
        ("b", "(lower(email)) INCLUDE (name)", "name_key"),
        ("c", "(lower(email)) WHERE name IS NOT NULL", "name_key"),
        ("d", "(lower(name)) INCLUDE (name)", "d"),
        ("e", "(id, name) INCLUDE (email)", "e"),
        ("f", "(name)", "f"),
    ):
        eu.run(f"CREATE UNIQUE INDEX {t}_{index} ON {t} {definition}")
        taken = refusal(eu.app, f"INSERT INTO {t} (name) VALUES ('far')")
        assert (taken.sqlstate, taken.constraint_name) == (TAKEN, f"{t}_{expected}")
