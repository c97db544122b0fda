"""`protect URL`, without a column, repeats what is installed."""

import re
import shlex
from collections.abc import Callable

import pytest

from namestore import NameStore
from tests.support.protected import Ran, Site, held, run_cli, table_name

pytestmark = [pytest.mark.slow, pytest.mark.full]

_OPTIONS = """
    SELECT id, namespace, owner_prefix, condition, home, values_sql, trusted, agents
    FROM namestore_data.rules, namestore_data.settings ORDER BY id"""


def repeat(site: Site, *arguments: str) -> Ran:
    return run_cli("--endpoints", site.endpoints, "protect", site.url, *arguments)


def protect_two_columns(site: Site) -> tuple[str, str]:
    u, t = table_name(), table_name()
    site.run(
        f"CREATE TABLE {u} (id int, key serial PRIMARY KEY, name text, is_gone boolean); "
        f"CREATE TABLE {t} (id serial, author int REFERENCES {u}, name text)"
    )
    site.start_agents("--timeout", "60")
    options = "--owner-column", "key", "--owner-prefix", f"{u}.", "--where", "is_gone IS NOT TRUE"
    site.protect(f"{u}.name", *options, "--trust", site.app_role)
    site.protect(f"{t}.name", "--scope-column", "author", "--home", "true")
    return u, t


def test_each_column_is_repeated_with_its_options(
    names: NameStore, new_site: Callable[..., Site]
) -> None:
    site = new_site()
    assert repeat(site).code == 2
    u, t = protect_two_columns(site)
    options = site.root.execute(_OPTIONS).fetchall()
    site.run(
        f"ALTER TABLE {u} DISABLE TRIGGER USER; ALTER TABLE {t} DISABLE TRIGGER USER; "
        f"INSERT INTO {u} (name, is_gone) VALUES ('ann', false), ('bob', true); "
        f"INSERT INTO {t} (author, name) VALUES (1, 'hello')"
    )
    assert repeat(site, "--dry-run").code == 0
    assert repeat(site, "--namespace", u).code == 2
    assert repeat(site, "--database", "other").code == 2
    assert len(site.root.execute("SELECT namestore_protect.gaps()").fetchall()) == 2

    assert repeat(site).code == 0
    assert site.root.execute(_OPTIONS).fetchall() == options
    assert site.root.execute("SELECT namestore_protect.gaps()").fetchall() == []
    assert (held(names, u), list(held(names, t))) == ({"ann": f"{u}.1"}, [f"{u}.1/hello"])

    # A conflict in the first column fails the command, which still repeats the second.
    site.run(
        f"ALTER TABLE {u} DISABLE TRIGGER USER; ALTER TABLE {t} DISABLE TRIGGER USER; "
        f"INSERT INTO {u} (name) VALUES ('ann'); INSERT INTO {t} (author, name) VALUES (1, 'bye'); "
        f"ALTER TABLE {t} RENAME name TO slug"
    )
    assert repeat(site).code == 1
    assert held(names, t).keys() == {f"{u}.1/hello", f"{u}.1/bye"}


def test_the_operator_says_which_column_has_replaced_a_protected_one(
    new_site: Callable[..., Site],
) -> None:
    site = new_site()
    u, _ = protect_two_columns(site)
    site.run(f"ALTER TABLE {u} RENAME name TO old_name; ALTER TABLE {u} ADD name text")
    code, text = repeat(site)
    assert code == 2
    assert repeat(site, *shlex.split(re.search(r"after the URL: (.*)", text)[1])).code == 0
    assert repeat(site).code == 0
    assert site.root.execute(_OPTIONS).fetchone()[-2], "the role is still trusted"


def test_a_copy_needs_the_roles_that_its_original_trusted(
    names: NameStore, new_site: Callable[..., Site]
) -> None:
    site = new_site()
    u, t = protect_two_columns(site)
    site.run(f"INSERT INTO {u} (name) VALUES ('ann')")
    held(names, u)
    dump = site.server.run("pg_dump", "--inserts", site.url_of("postgres"))
    site.agents[0].kill()
    copy = new_site(like=site)
    copy.root.execute("".join(each for each in dump.splitlines(True) if each[0] != "\\"))
    copy.agents[0].launch(copy.url, "--timeout", "60")
    options = "--replaces", "--agent", copy.agents[0].address
    code, text = repeat(copy, *options)
    assert (code, "--trust" in text) == (2, True)

    copy.root.execute("UPDATE namestore_data.rules SET trusted = DEFAULT")
    assert repeat(copy, *options[1:]).code == 2
    assert repeat(copy, *options).code == 0
    copy.run(f"INSERT INTO {t} (author, name) VALUES (1, 'hello')")
    assert list(held(names, t)) == [f"{u}.1/hello"]
