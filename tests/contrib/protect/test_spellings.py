"""The owners and the scopes that lead to one table spell its rows in one way."""

import re
import shlex
from concurrent.futures import ThreadPoolExecutor
from itertools import count
from threading import Event

import pytest

from namestore import NameStore
from tests.support.eventually import eventually
from tests.support.protected import TAKEN, Site, held, outcome, refusal, table_name

pytestmark = [pytest.mark.slow, pytest.mark.full]

SCOPE = "--scope-column", "author"
BARE = *SCOPE, "--scope-prefix", "", "--despite-owners"  # as 0.5 has protected a number
UID = "--owner-column", "uid"


def tables(*sites: Site, author: str = "int REFERENCES {u}") -> tuple[str, str]:
    """Creates users, and posts whose column `author` has the given type. Neither is protected."""
    u, t = table_name(), table_name()
    for site in sites:
        site.run(
            f"CREATE TABLE {u} (id serial PRIMARY KEY, name text, email text, "
            "uid uuid NOT NULL UNIQUE DEFAULT gen_random_uuid()); "
            f"CREATE TABLE {t} (id serial PRIMARY KEY, author {author.format(u=u)}, name text); "
            f"INSERT INTO {u} (name) VALUES ('{site.name}')"
        )
    return u, t


def advised(site: Site, column: str, *options: str) -> list[str]:
    """Runs `protect`, which must refuse. Returns the options that it advises first."""
    code, text = site.try_protect(column, *options)
    assert code == 2, text
    return shlex.split(re.search(r"[Gg]ive ((?:--\S+ (?:'[^']*'|\w+) ?)+)", text)[1])


def test_the_users_1_of_two_databases_have_their_own_scopes(
    names: NameStore, eu: Site, us: Site
) -> None:
    u, t = tables(eu, us)
    for site in (eu, us):
        site.protect(f"{u}.name")
        said = site.protect(f"{t}.name", *SCOPE)
        assert f"owners: {site.name}.{t}.ID\nnames: {t}:{site.name}.{u}.ID/NAME\n" in said
        site.run(f"INSERT INTO {t} (author, name) VALUES (1, 'about')")
    eu.run(f"INSERT INTO {t} (name) VALUES ('notes')")
    assert us.fails(f"INSERT INTO {t} (name) VALUES ('notes')") == TAKEN
    hers, his = (f"{site.name}.{u}.1" for site in (eu, us))
    assert held(names, t).keys() == {f"{hers}/about", f"{his}/about", "%/notes"}

    for site in (eu, us):
        site.run(f"DELETE FROM {t} WHERE author = 1; DELETE FROM {u}")
    assert (held(names, u), held(names, t).keys()) == ({}, {"%/notes"})
    assert names.erase(hers)
    assert not names.history(f"{t}:{hers}/about").holdings
    assert names.history(f"{t}:{his}/about").holdings


def test_a_scope_follows_a_chain_of_foreign_keys(names: NameStore, eu: Site) -> None:
    u, _ = tables(eu)
    profiles, t = table_name(), table_name()
    eu.run(
        f"CREATE TABLE {profiles} (id int PRIMARY KEY REFERENCES {u}); "
        f"CREATE TABLE {t} (id serial, author int REFERENCES {profiles}, name text); "
        f"INSERT INTO {profiles} VALUES (1); INSERT INTO {t} VALUES (1, 1, 'old')"
    )
    eu.protect(f"{u}.name", "--owner-prefix", f"{u}'s\\")
    eu.protect(f"{t}.name", *SCOPE)
    eu.run(f"INSERT INTO {t} VALUES (2, 1, 'new')")
    assert held(names, t).keys() == {f"{u}'s\\1/old", f"{u}'s\\1/new"}


def test_a_scope_can_refer_to_its_own_table(names: NameStore, eu: Site) -> None:
    t = table_name()
    eu.run(f"CREATE TABLE {t} (id int PRIMARY KEY, parent int REFERENCES {t}, name text)")
    eu.protect(f"{t}.name", "--scope-column", "parent")
    eu.run(f"INSERT INTO {t} VALUES (1, NULL, 'docs'), (2, 1, 'faq')")
    assert held(names, t).keys() == {"%/docs", f"{eu.name}.{t}.1/faq"}
    # As with an index, the error shows the row's own values.
    assert "=(1, faq)" in refusal(eu.app, f"INSERT INTO {t} VALUES (3, 1, 'faq')").message_detail


@pytest.mark.parametrize("author", ("int", "int REFERENCES {u}"))
def test_a_number_without_a_protected_table_needs_a_prefix(
    names: NameStore, eu: Site, us: Site, author: str
) -> None:
    _, t = tables(eu, us, author=author)
    for site in (eu, us):
        code, text = site.try_protect(f"{t}.name", *SCOPE)
        assert (code, "--scope-prefix ''" in text) == (2, True)
        site.protect(f"{t}.name", *SCOPE, "--scope-prefix", "")
    eu.run(f"INSERT INTO {t} (author, name) VALUES (1, 'news')")
    assert us.fails(f"INSERT INTO {t} (author, name) VALUES (1, 'news')") == TAKEN


def test_posts_can_be_protected_before_their_users(eu: Site) -> None:
    u, t = tables(eu)
    eu.protect(f"{t}.name", *SCOPE, *advised(eu, f"{t}.name", *SCOPE))
    assert eu.try_protect(f"{u}.name", *UID).code == 2
    assert "warning" not in eu.protect(f"{u}.name")


def test_a_protected_scope_keeps_its_prefix(names: NameStore, eu: Site) -> None:
    u, t = tables(eu)
    eu.protect(f"{u}.name")
    assert advised(eu, f"{t}.name", *SCOPE, "--scope-prefix", "")[-1] == f"{eu.name}.{u}."
    eu.protect(f"{t}.name", *BARE)
    eu.run(f"INSERT INTO {t} (author, name) VALUES (1, 'about')")
    assert "warning" in eu.protect(f"{t}.name", *SCOPE)
    assert eu.try_protect(f"{t}.name", *SCOPE, "--scope-prefix", f"{eu.name}.{u}.").code == 2
    assert held(names, t).keys() == {"1/about"}
    # That column blocks no new one that agrees with the users' owners.
    eu.protect(f"{u}.email", "--namespace", table_name())


def test_unprotect_tells_the_prefix_of_the_scopes(names: NameStore, eu: Site) -> None:
    u, t = tables(eu, author="int")
    eu.protect(f"{u}.name")
    eu.protect(f"{t}.name", *SCOPE, "--scope-prefix", "shop.")
    eu.run(f"INSERT INTO {t} (author, name) VALUES (1, 'about')")
    again = re.search(r"again as .*?, give (.*)", eu.unprotect(f"{t}.name").text)[1]
    eu.protect(f"{t}.name", *SCOPE, *shlex.split(again))
    assert held(names, t).keys() == {"shop.1/about"}


def test_a_scope_must_refer_to_the_key_of_the_owners(eu: Site) -> None:
    u, t = tables(eu, author="uuid REFERENCES {u} (uid)")
    eu.protect(f"{u}.name")
    assert eu.try_protect(f"{t}.name", *SCOPE).code == 2
    eu.protect(f"{u}.name", *UID)
    eu.protect(f"{t}.name", *SCOPE)


def test_an_owner_that_refers_to_the_users_is_spelled_as_theirs(names: NameStore, eu: Site) -> None:
    u, t = tables(eu)
    eu.protect(f"{u}.name")
    owner = "--owner-column", "author"
    eu.protect(f"{t}.name", *owner, *advised(eu, f"{t}.name", *owner))
    eu.run(f"INSERT INTO {t} (author, name) VALUES (1, 'ann@example.org')")
    assert list(held(names, t).values()) == list(held(names, u).values())


def test_owners_with_another_prefix_are_handed_over(names: NameStore, eu: Site) -> None:
    u, t = tables(eu)
    eu.run(f"INSERT INTO {t} (author, name) VALUES (1, 'ann@example.org')")
    eu.protect(f"{u}.name")
    column = f"{t}.name", "--owner-column", "author"
    eu.protect(*column, "--despite-owners")
    prefix = "--owner-prefix", f"{eu.name}.{u}."
    assert eu.try_protect(*column, *prefix).code == 2
    assert eu.try_protect(*column, "--owner-prefix", "typo.", "--new-owners").code == 2
    for _ in range(2):
        assert "warning" not in eu.protect(*column, *prefix, "--new-owners")
        assert list(held(names, t).values()) == list(held(names, u).values())


def test_a_second_column_cannot_forget_the_owner_column(names: NameStore, eu: Site) -> None:
    u, t = tables(eu)
    eu.run(f"UPDATE {u} SET email = 'ann@example.org'")
    eu.protect(f"{u}.name", *UID)
    second = f"{u}.email", "--namespace", t
    eu.protect(*second, *advised(eu, *second))
    assert list(held(names, t).values()) == list(held(names, u).values())


def test_users_get_uuids_together_with_the_scopes_of_their_posts(
    names: NameStore, eu: Site
) -> None:
    u, t = tables(eu)
    emails = f"{u}.email", "--namespace", table_name()
    eu.run(f"INSERT INTO {t} (author, name) VALUES (1, 'about')")
    for column in ((f"{u}.name",), emails, (f"{t}.name", *SCOPE)):
        eu.protect(*column)
    assert eu.try_protect(f"{u}.name", *UID).code == 2

    eu.run(
        f"ALTER TABLE {t} ADD author_uid uuid REFERENCES {u} (uid); "
        f"UPDATE {t} SET author_uid = (SELECT uid FROM {u})"
    )
    assert "warning" in eu.protect(f"{u}.name", *UID, "--despite-owners")
    eu.protect(*emails, *UID, "--despite-owners")
    scope = f"{t}.name", "--scope-column", "author_uid"
    assert eu.try_protect(*scope).code == 2
    assert "warning" not in eu.protect(*scope, "--new-scope", "--release")
    assert held(names, t).keys() == {f"{held(names, u)[eu.name]}/about"}


def test_merged_scopes_are_separated_while_posts_are_written(
    names: NameStore, eu: Site, us: Site
) -> None:
    u, t = tables(eu, us)
    for site in (eu, us):
        site.run(
            f"INSERT INTO {t} (author, name) "
            f"SELECT 1, '{site.name}-old-' || n FROM generate_series(1, 30) AS n"
        )
        site.protect(f"{u}.name")
        site.protect(f"{t}.name", *BARE)
    eu.run(f"INSERT INTO {t} (name) VALUES ('notes')")
    stop = Event()

    def write(site: Site) -> set[str]:
        db, outcomes = site.connect(), set()
        for n in count(1):
            statements = (
                f"INSERT INTO {t} (author, name) VALUES (1, '{site.name}-{n}')",
                f"UPDATE {t} SET name = name || '-x' WHERE name = '{site.name}-old-{n}'",
                f"DELETE FROM {t} WHERE name = '{site.name}-{n - 3}'",
            )
            outcomes.update(outcome(db, each) for each in statements)
            if site is us:
                assert outcome(db, f"INSERT INTO {t} (name) VALUES ('notes')") == TAKEN
            if stop.wait(0.05):
                break
        return outcomes

    with ThreadPoolExecutor() as threads:
        writers = [threads.submit(write, site) for site in (eu, us)]
        try:
            eventually(lambda: us.run(f"SELECT 1 FROM {t} WHERE name ~ '-x$'"), "us writes", 60)
            for site in (eu, us):
                site.protect(f"{t}.name", *SCOPE, "--new-scope", "--release")
        finally:
            stop.set()
        assert [each.result() for each in writers] == [{"ok"}, {"ok"}]

    rows = {
        f"{site.name}.{u}.1/{slug}"
        for site in (eu, us)
        for slug in site.run(f"SELECT name FROM {t} WHERE author = 1")
    }
    assert held(names, t).keys() == rows | {"%/notes"}
