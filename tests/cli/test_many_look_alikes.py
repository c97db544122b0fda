"""A policy is refused, before any write, if too many existing names would look alike."""

from dataclasses import replace
from itertools import islice, product

import pytest

from namestore import PRESETS, NewName
from namestore.errors import InvalidRequest
from namestore.server.service import look_alike_limit
from tests.cli.conftest import Run
from tests.support.observed_store import ObservedStore

pytestmark = pytest.mark.full

SET = ("namespace", "set", "user", "--preset", "username")


def register(store: ObservedStore, start: str, count: int, alike: str = "1l") -> None:
    names = [f"user:{start}{'x'.join(end)}" for end in islice(product(alike, repeat=10), count)]
    for first in range(0, count, 1000):
        store.names.register_many([NewName(name) for name in names[first : first + 1000]])


def test_a_policy_beyond_the_limit_is_refused(run: Run, store: ObservedStore) -> None:
    register(store, "a", 1001)
    revision = store.names.history("user:a").revision
    result = run(*SET)
    assert (result.exit_code, "more than 1,000 existing names" in result.stderr) == (2, True)
    assert "user:a1x1x1x1x1x1x1x1x1x1" in result.stderr
    assert store.names.history("user:a").revision == revision


def test_the_limit_applies_to_each_group_and_to_squeezing(
    store: ObservedStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(look_alike_limit, "EXISTING_LOOK_ALIKES_MAX", 3)
    monkeypatch.setattr(look_alike_limit, "crc32", lambda _: 0)  # all keys share a bucket
    register(store, "a", 3)
    register(store, "b", 3)
    register(store, "c", 4, "-_")
    squeezing = replace(PRESETS["username"], look_alikes=False, squeeze=True)
    with pytest.raises(InvalidRequest, match="user:c"):
        store.names.put_namespace("user", squeezing)
    assert store.names.put_namespace("user", PRESETS["username"]).accepted


def test_a_policy_that_has_accepted_more_look_alikes_can_still_change(
    run: Run, store: ObservedStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    register(store, "a", 5)
    assert run(*SET).exit_code == 0
    monkeypatch.setattr(look_alike_limit, "EXISTING_LOOK_ALIKES_MAX", 3)
    assert store.names.put_namespace("user", replace(PRESETS["username"], length_max=25)).accepted
