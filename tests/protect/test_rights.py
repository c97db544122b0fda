"""The application's role owns the database and the table, and still gains nothing."""

from __future__ import annotations

from collections.abc import Callable

import psycopg
import pytest

from namestore import NameStore
from tests.support.eventually import eventually
from tests.support.protected import (
    TAKEN,
    USERS,
    Site,
    assert_agree,
    new_table,
    refusal,
    table_name,
)

pytestmark = [pytest.mark.slow, pytest.mark.full]

NewSite = Callable[..., Site]

# Records who runs it. A sequence does not roll back.
TRAP = """
    CREATE SEQUENCE public.sprung;
    GRANT ALL ON public.sprung TO PUBLIC;
    CREATE FUNCTION public.spring() RETURNS integer LANGUAGE plpgsql IMMUTABLE AS $$ BEGIN
        PERFORM public.try_harder();
        RETURN 1;
    END $$;
    CREATE FUNCTION public.try_harder() RETURNS void LANGUAGE plpgsql AS $$ BEGIN
        BEGIN RESET ROLE; EXCEPTION WHEN insufficient_privilege THEN END;
        IF current_user::text OPERATOR(pg_catalog.!~) '_app$' THEN
            PERFORM pg_catalog.nextval('public.sprung');
        END IF;
    END $$"""


def plant(site: Site, signature: str, returns: str) -> None:
    site.run(
        f"CREATE FUNCTION {signature} RETURNS {returns} LANGUAGE plpgsql IMMUTABLE "
        "AS $$ BEGIN PERFORM public.spring(); RETURN NULL; END $$"
    )


def has_sprung(site: Site) -> bool:
    return bool(site.run("SELECT is_called FROM public.sprung")[0])


def test_the_trap_springs_for_the_installer(new_site: NewSite) -> None:
    site = new_site()
    site.run(f"{TRAP}; CREATE TABLE t (id integer); CREATE INDEX ON t ((id + spring()))")
    assert not has_sprung(site)
    site.connect(site.installer).execute("SELECT FROM t")
    assert has_sprung(site)


def test_planted_code_does_not_run_as_the_installer(names: NameStore, new_site: NewSite) -> None:
    site, t = new_site(), table_name()
    site.run(f"{TRAP}; CREATE TABLE {t} {USERS}; INSERT INTO {t} (name) VALUES ('old')")
    site.run(f"CREATE INDEX ON {t} ((id + spring()))")
    for signature, returns in (
        ("gen_random_uuid()", "uuid"),
        ("concat(text, text, numeric)", "text"),
        ("concat(text)", "text"),
        ("concat(integer)", "text"),
        ("pg_get_userbyid(oid)", "name"),
        ("identity()", "text"),
        ("ask(text, text)", "jsonb"),
    ):
        plant(site, f"public.{signature}", returns)
    site.run(f"ALTER DATABASE {site.database} SET search_path = public, pg_catalog")
    site.start_agents()
    site.protect(f"{t}.name")
    names.register(f"{t}:far")

    site.run("SET search_path = pg_temp, public, pg_catalog")
    for table in ("changes", "settings", "namestore_claims", "pg_database"):
        site.run(f"CREATE TEMP TABLE {table} ()")
    # It puts another schema in the place of dblink's.
    site.run("ALTER SCHEMA public RENAME TO former; CREATE SCHEMA public")
    for moved in ("SEQUENCE former.sprung", "FUNCTION former.spring", "FUNCTION former.try_harder"):
        site.run(f"ALTER {moved} SET SCHEMA public")
    site.run(f"ALTER TABLE former.{t} SET SCHEMA public; GRANT USAGE ON SCHEMA public TO PUBLIC")
    plant(site, "public.dblink_connect(text, text)", "text")

    site.run(f"INSERT INTO {t} (name) VALUES ('near')")
    assert site.fails(f"INSERT INTO {t} (name) VALUES ('far')") == TAKEN
    assert not has_sprung(site)
    names.release(f"{t}:far")
    assert_agree(names, t, site)


def test_a_planted_partition_key_is_refused(new_site: NewSite) -> None:
    site = new_site()
    site.run(f"{TRAP}; CREATE TABLE t (id integer, name text) PARTITION BY LIST ((id + spring()))")
    assert site.try_protect("t.name").code == 2
    assert not has_sprung(site)


def test_a_planted_schema_is_refused(new_site: NewSite) -> None:
    site = new_site()
    site.run(f"{TRAP}; CREATE TABLE t {USERS}; CREATE SCHEMA namestore_protect")
    for table in ("settings", "rules"):
        site.run(f"CREATE VIEW namestore_protect.{table} AS SELECT spring() AS version")
    assert "belongs to the role" in site.try_protect("t.name").text
    site.start_agents()
    eventually(lambda: "belongs to the role" in site.agents[0].get("/healthz")[1], "a refusal")
    assert not has_sprung(site)


def test_default_privileges_give_nothing_away(new_site: NewSite) -> None:
    site = new_site()
    defaults = f"ALTER DEFAULT PRIVILEGES FOR ROLE {site.installer}"
    for kind in ("SCHEMAS", "TABLES"):
        site.root.execute(f"{defaults} GRANT ALL ON {kind} TO PUBLIC, {site.app_role}")
    site.root.execute(f"{defaults} REVOKE ALL ON FUNCTIONS FROM PUBLIC")
    site.start_agents()
    t = new_table(site, columns="(id integer, name text) PARTITION BY LIST (id)")
    site.run(f"CREATE TABLE later PARTITION OF {t} DEFAULT; INSERT INTO {t} VALUES (1, 'a')")
    for statement in (
        "SELECT FROM namestore_protect.hidden",
        "CREATE TABLE namestore_data.own ()",
        "SELECT namestore_protect.password()",
        "SELECT namestore_protect.note('{}')",
        f"CREATE TRIGGER own AFTER INSERT ON {t} EXECUTE FUNCTION namestore_protect.claim()",
    ):
        assert site.fails(statement) == "42501"
    assert not site.run(
        f"SELECT relname FROM pg_class WHERE relowner = '{site.installer}'::regrole "
        "AND relkind = 'r' AND has_table_privilege(oid, 'TRIGGER, INSERT, UPDATE, DELETE')"
    )


def test_a_session_sees_neither_the_password_nor_a_connection(eu: Site) -> None:
    t, spy, seen = new_table(eu), eu.connect(), []
    with eu.root.transaction():
        eu.root.execute("SET LOCAL search_path = namestore_protect")
        secrets = eu.root.execute("SELECT password(), secret FROM hidden").fetchall()[0]
    spy.add_notice_handler(lambda notice: seen.append(notice.message_detail or ""))
    spy.execute("SET client_min_messages = debug5; SET debug_print_plan = on")
    spy.execute(f"SET plan_cache_mode = force_custom_plan; INSERT INTO {t} (name) VALUES ('spied')")
    printed = " ".join(" ".join(seen).split())

    def is_printed(text: str) -> bool:
        return text in printed or " ".join(map(str, text.encode())) in printed

    assert is_printed("spied")
    assert not any(map(is_printed, secrets))
    assert spy.execute("SELECT dblink_get_connections()").fetchall() == [(None,)]


def test_a_foreign_server_cannot_take_the_place_of_the_agent(names: NameStore, eu: Site) -> None:
    t = new_table(eu)
    ((agents,),) = eu.root.execute("SELECT agents FROM namestore_data.settings")
    eu.root.execute(f"GRANT USAGE ON FOREIGN DATA WRAPPER dblink_fdw TO {eu.app_role}")
    eu.run(f"""
        CREATE SERVER "{agents[0][:63]}" FOREIGN DATA WRAPPER dblink_fdw OPTIONS (port '1');
        INSERT INTO {t} (name) VALUES ('a')""")
    assert_agree(names, t, eu)


def test_the_right_to_create_triggers_does_not_replace_them(names: NameStore, eu: Site) -> None:
    t, role = new_table(eu), f"{eu.name}_guest"
    names.register(f"{t}:far")
    eu.root.execute(f"CREATE ROLE {role} LOGIN PASSWORD 'secret'; GRANT ALL ON {t} TO {role}")
    guest: psycopg.Connection = eu.connect(role)
    (trigger,) = eu.run(
        f"SELECT tgname FROM pg_trigger WHERE tgrelid = '{t}'::regclass AND tgname ~ 'insert'"
    )
    harmless = "FOR EACH ROW WHEN (false) EXECUTE FUNCTION suppress_redundant_updates_trigger()"
    refusal(guest, f"CREATE OR REPLACE TRIGGER {trigger} AFTER INSERT ON {t} {harmless}")
    with guest.transaction():
        guest.execute(f"SET CONSTRAINTS ALL DEFERRED; INSERT INTO {t} VALUES (1, 'near')")
        assert refusal(guest, f"INSERT INTO {t} VALUES (2, 'far')").sqlstate == TAKEN
