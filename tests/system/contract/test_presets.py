"""Through the public client: the presets, allowed characters and scopes, with real names."""

# ruff: noqa: RUF001

from collections.abc import Iterator
from typing import Any

import pytest

from namestore import NameStore, Refusal
from namestore.errors import InvalidRequest
from namestore.policy import PRESETS, policy_from
from tests.support.served_node import registry

pytestmark = pytest.mark.full


@pytest.fixture(scope="module")
def names(tmp_path_factory: pytest.TempPathFactory, engine: str | None) -> Iterator[NameStore]:
    """Has a namespace for each preset, with the preset's name."""
    with registry(tmp_path_factory.mktemp("registry"), engine) as store:
        for name, policy in PRESETS.items():
            assert store.put_namespace(name, policy)
        yield store


def put(names: NameStore, namespace: str, **values: Any) -> None:
    assert names.put_namespace(namespace, policy_from(values))


@pytest.mark.parametrize(
    ("name", "stored"),
    (
        ("username:王伟", "王伟"),
        ("username:민준", "민준"),
        ("username:O\u2019Neil", "o'neil"),
        ("username:Anne-Marie.Roy_7", "anne-marie.roy_7"),
        ("username:प्रिया", "प्रिया"),
        ("username:محمد", "محمد"),
        ("username:ශ්\u200dරීමලී", "ශ්\u200dරීමලී"),
        ("username:علی\u200cرضا", "علی\u200cرضا"),
        ("username:علي٢٠٠٠", "علي٢٠٠٠"),
        ("username:رضا۱۳۷۰", "رضا۱۳۷۰"),
        ("username:رضا\u200cزاده", "رضازاده"),
        ("username:ಸೂರ\u200d್ಯ", "ಸೂರ್ಯ"),
        ("username:ג'ורג'", "ג׳ורג׳"),
        ("username:חאג׳", "חאג׳"),
        ("username:כ״ץ", "כ״ץ"),
        ("username:Gal·la", "gal·la"),
        ("username:Marce\u0140la", "marcel·la"),
        ("username:བཀྲ་ཤིས", "བཀྲ་ཤིས"),
        ("username:ジョン・スミス", "ジョン・スミス"),
        ("username:\U00020bb7田", "\U00020bb7田"),  # a rare Han character
        ("username:Х\u04c0ава", "х\u04cfава"),  # Chechen
        ("username:ᏣᎳᎩ", "ꮳꮃꭹ"),  # Cherokee
        ("username:ⵜⴰⵏⵉⵔⵜ", "ⵜⴰⵏⵉⵔⵜ"),  # Tifinagh
        ("username:Ɛsi_Ɖɔʋi", "ɛsi_ɖɔʋi"),  # Ewe
        ("username:ǃGawaxab", "ǃgawaxab"),  # Khoekhoe
        ("username:Kaʻiulani", "kaʻiulani"),  # Hawaiian
        ("username:2pac", "2pac"),
        ("username:_why", "_why"),
        ("slug:2026", "2026"),
        ("slug:Python-3.11_notes", "python-3.11_notes"),
        ("slug:Django-и-Python", "django-и-python"),
        ("slug:10-نصائح", "10-نصائح"),
        ("slug:about", "about"),
        ("email:Ann+x@Example.org", "ann+x@example.org"),
    ),
)
def test_presets_grant_real_names(names: NameStore, name: str, stored: str) -> None:
    result = names.register(name, "ann")
    assert result
    assert result.record.name.partition(":")[2] == stored
    assert names.lookup(name) == result.record


@pytest.mark.parametrize(
    ("name", "words"),
    (
        ("username:@alice", "'@' at position 1; use only letters, digits, '_', '.',"),
        ("username:[admin]", "'[' at position 1"),
        ("username:<script>", "'<' at position 1"),
        ("username:王", "3 to 30 are allowed"),
        ("username:é1", "3 to 30 are allowed"),
        ("username:" + "王" * 31, "3 to 30 are allowed"),
        ("username:sign_in", "reserved word"),
        ("username:log-in", "matches the reserved word 'login'"),
        ("username:1og.in", "looks like the reserved word 'login'"),
        ("username:'admin'", "matches the reserved word 'admin'"),
        ("username:admin", "'admin' is a reserved word"),
        ("username:bob.", "must not end with '.'"),
        ("username:.bob", "must not begin with '.'"),
        ("username:12345", "'12345' must contain a letter"),
        ("username:---", "must contain a letter"),
        ("username:ʻʻʻ", "must contain a letter"),
        ("username:-rf", "'-rf' must not begin with '-'"),
        ("username:\uff0drf", "must not begin with '-'"),
        ("username:ᴀᴅᴍɪɴ", "'admin'"),
        ("username:ꓮꓓꓟꓲꓠ", "looks like the reserved word 'admin'"),  # Lisu
        ("username:ꮋꭼꮮꮲ", "looks like the reserved word 'help'"),  # Cherokee
        ("username:ᴘᴀʏᴘᴀʟ", "(LATIN LETTER SMALL CAPITAL P) at position 1; it is a phonetic"),
        ("username:paypalˈ", "at position 7; it is a phonetic or obsolete character"),
        ("username:paypa\ua781", "phonetic or obsolete"),
        ("username:paypa\U0001df11", "phonetic or obsolete"),
        ("username:һеӏр", "'һеӏр' looks like the reserved word 'help'"),
        ("username:محمد_", "'محمد_' ends with '_'; a right-to-left username must end with a"),
        ("username:7محمد", "begins with '7'"),
        ("username:محمد علي", "a space at position 5"),
        ("username:محمد1٢", "mixes digits"),
        ("username:محمدx", "mixes writing directions"),
        ("username:민수ㅎㅎ", "only in whole syllables"),
        ("username:zoé\u202e", "'zoé\\u202e' contains U+202E"),
        ("slug:.git", "'.git' must not begin with '.'"),
        ("slug:--help", "must not begin with '-'"),
        ("slug:a·b", "MIDDLE DOT"),
        ("slug:་a", "TSHEG"),
        ("slug:ג'ון", "GERESH"),  # the preset has no apostrophe
        ("slug:a b", "a space at position 2"),
        ("slug:a/b", "'/' at position 2"),
        ("slug:a\u200db", "ZERO WIDTH JOINER"),
        ("slug:..", "a letter or a digit"),
        ("slug:a\u3164", "'a\\u3164' contains U+3164 (HANGUL FILLER)"),
    ),
)
def test_presets_explain_their_refusals(names: NameStore, name: str, words: str) -> None:
    result = names.register(name, "ann")
    assert not result
    assert words in result.message


@pytest.mark.parametrize(
    ("first", "second"),
    (
        ("apple", "аррӏе"),
        ("paypal", "раураӏ"),
        ("alice", "ꓮꓡꓲꓚꓰ"),  # Lisu
        ("അനിൽ", "അനില്\u200d"),
        ("កណ្ដាល", "កណ្តាល"),
    ),
)
def test_the_username_preset_refuses_imitations(names: NameStore, first: str, second: str) -> None:
    assert names.register(f"username:{first}", "ann")
    assert names.register(f"username:{second}", "bob").refusal is Refusal.CONFUSABLE


@pytest.mark.parametrize(
    ("option", "preset", "local_parts"),
    (
        ("require_letter", "username", ("12345", "23456", "34567")),
        ("safe_start", "username", ("-rf", "-rv", "-rx")),
        ("safe_start", "slug", (".git", ".env", "-rf")),
        ("living_letters_only", "username", ("ᴀɴɴ", "ʙᴏʙ", "ᴄʏᴅ")),
    ),
)
def test_an_option_concerns_only_new_names_without_an_override(
    names: NameStore, option: str, preset: str, local_parts: tuple[str, ...]
) -> None:
    space = f"{preset}-{option.replace('_', '-')}"
    old, new, exception = (f"{space}:{local_part}" for local_part in local_parts)
    put(names, space, preset=preset, length_max=20, **{option: False})
    assert names.register(old, "ann")
    version = names.get_namespace(space).policy_version
    assert names.put_namespace(space, PRESETS[preset], expected_version=version)  # checks names
    assert names.lookup(old)
    assert names.register(new, "bob").refusal is Refusal.INVALID_BY_POLICY
    assert names.register(exception, "bob", override=True)


def test_characters_restrict_the_canonical_form(names: NameStore) -> None:
    put(names, "handle", preset="username", characters="a-z0-9_")
    assert names.register("handle:Alice_1", "ann")
    for local_part in ("al-ice", "zoé"):
        result = names.register(f"handle:{local_part}", "bob")
        assert not result
        assert "use only a-z, 0-9 and '_'" in result.message


@pytest.mark.parametrize(
    ("values", "words"),
    (
        ({"profile": "exact", "characters": "a-z_-."}, "'_-.' is reversed"),
        ({"profile": "exact", "characters": "a-z-0-9"}, "write it last"),
        ({"profile": "exact", "characters": "[:word:]"}, "not a class"),
        ({"profile": "exact", "characters": ["a"]}, "not a string"),
        ({"preset": "email", "characters": "a-z"}, "does not apply"),
        ({"preset": "email", "safe_start": True}, "does not apply"),
        ({"preset": "user"}, "use one of username, slug, email"),
    ),
)
def test_invalid_settings_are_explained(
    names: NameStore, values: dict[str, Any], words: str
) -> None:
    with pytest.raises(InvalidRequest, match=words):
        put(names, "invalid", **values)


@pytest.mark.parametrize("option", ("look_alikes", "squeeze", "redirect_after_rename"))
def test_usernames_that_differ_only_in_case_exclude_each_other(
    names: NameStore, option: str
) -> None:
    """Each of these policies has another kind of unique key."""
    space = option.replace("_", "-")
    put(names, space, profile="username", **{option: True})
    for first, second in (("Weiß", "WEISS"), ("STRAUSS", "strauß")):
        assert names.register(f"{space}:{first}", "ann")
        assert names.register(f"{space}:{second}", "bob").refusal is Refusal.CONFUSABLE


@pytest.mark.parametrize(("held", "typed"), (("Işık", "ışık"), ("کریمی", "كريمي")))
def test_the_letters_of_another_keyboard_find_nothing_but_are_refused(
    names: NameStore, held: str, typed: str
) -> None:
    """This is a limit that the guide to policies states."""
    assert names.register(f"username:{held}", "ann")
    assert names.lookup(f"username:{typed}") is None
    assert names.register(f"username:{typed}", "bob").refusal is Refusal.CONFUSABLE


def test_list_folds_its_prefix(names: NameStore) -> None:
    put(names, "people", preset="username")
    assert all(names.register_many(["people:Zoé", "people:O'Hara", "people:Omar"], "ann"))
    for prefix, found in (("ZOE\u0301", "zoé"), ("O\u2019H", "o'hara"), ("\uff2fm", "omar")):
        assert [record.name for record in names.list(f"people:{prefix}")] == [f"people:{found}"]
    assert names.register("no-policy:alice", "ann")
    assert not list(names.list("no-policy:Al"))


def test_scoped_names_conflict_only_within_their_scope(names: NameStore) -> None:
    put(names, "post", preset="slug", scoped=True, look_alikes=True, reserved=["new"], length_max=5)
    refusals = {
        "ann/Hello": None,
        "bob/hello": None,
        "Ann/he11o": None,
        "new/post": None,
        "ann/hello": Refusal.TAKEN,
        "ann/he11o": Refusal.CONFUSABLE,
        "ann/new": Refusal.RESERVED_WORD,
        **dict.fromkeys(("hello", "/hello", "ann/", "ann/a/b"), Refusal.INVALID_BY_POLICY),
    }
    for local_part, refusal in refusals.items():
        assert names.register(f"post:{local_part}", "ann").refusal is refusal, local_part
    assert [record.name for record in names.list("post:Ann/HE")] == ["post:Ann/he11o"]
    assert names.register_slug("post:cy/", owner="cy", slug="Hi")
    names.release("post:ann/HELLO", "ann")
    assert names.lookup("post:ann/hello") is None


def test_routes_and_the_keys_of_javascript_are_reserved(names: NameStore) -> None:
    for name in ("username:__proto__", "username:constructor", "slug:new", "slug:Edit"):
        assert names.check(name).refusal is Refusal.RESERVED_WORD
    assert names.check("username:proto")
    assert names.register_slug("slug:", title="Create").name == "slug:create-2"
