"""A name keeps its canonical form and its unique keys, under each policy and on each Python.

A registry stores both, and compares those of a new name with them. If the key of the digit 9
changed, `paypa19` would be granted beside a stored `paypal9`. `design/unicode-tables.md` says how
to change them safely.

Each file in `keys/` has checksums of the Unicode tables, stored policies, and for each policy the
form and the keys of about 300 names.
"""

import gzip
import json
from pathlib import Path

import pytest

from namestore.policy import PRESETS, Profile
from namestore.server.core.values import decode_policy, encode_policy
from namestore.server.policy.confusables import SHA256
from namestore.server.policy.judge import Judge, Judged
from tests.system.golden.key_samples import NAMES, POLICIES

_FILE = Path(__file__).parent / "keys" / "keys-1.json.gz"


@pytest.fixture(scope="module")
def golden() -> dict:
    return json.loads(gzip.decompress(_FILE.read_bytes()))


def test_the_tables_of_look_alikes_are_unchanged(golden: dict) -> None:
    """They give the keys of all the characters that the names below lack."""
    for table in ("confusables.txt", "more-confusables.txt", "properties.txt"):
        assert SHA256[table] == golden["tables"][table]


def test_every_profile_and_preset_has_golden_keys(golden: dict) -> None:
    needed = {f"profile {each}" for each in Profile} | {f"preset {each}" for each in PRESETS}
    assert needed <= golden["policies"].keys()


@pytest.mark.parametrize("title", POLICIES)
def test_names_keep_their_forms_and_keys(golden: dict, title: str) -> None:
    stored = golden["policies"][title]
    judge = Judge(decode_policy(bytes.fromhex(stored["policy"])))
    assert _of_existing_names(judge, stored["names"]) == stored["names"]

    # A new name takes another path. It may be refused, but if not, it must meet the stored keys.
    verdicts = {name: judge.judge(name, override=True) for name in stored["names"]}
    allowed = {name: _stored(each) for name, each in verdicts.items() if isinstance(each, Judged)}
    assert allowed
    assert allowed == {name: stored["names"][name] for name in allowed}


def _of_existing_names(judge: Judge, names) -> dict[str, list]:
    return {name: _stored(judge.existing(name)) for name in names}


def _stored(judged: Judged) -> list:
    """Returns the canonical form, followed by each key with the number of its kind."""
    return [judged.canonical, *([int(kind), key] for kind, key in judged.keys)]


def write_missing() -> None:
    if _FILE.exists():
        return
    policies = {
        title: {
            "policy": encode_policy(policy).hex(),
            "names": _of_existing_names(Judge(policy), NAMES),
        }
        for title, policy in POLICIES.items()
    }
    text = json.dumps({"tables": SHA256, "policies": policies}, indent=1)
    _FILE.parent.mkdir(exist_ok=True)
    _FILE.write_bytes(gzip.compress(text.encode(), mtime=0))
