"""Slugs: which are tried, in which order, and what a refusal means."""

from __future__ import annotations

from itertools import count
from typing import Any

import pytest

from namestore import errors
from namestore.client import async_client
from namestore.client.slugs import looks_like_sha
from namestore.v1 import registry_pb2 as registry
from tests.support.scripted_nodes import Scene, taken


@pytest.fixture
def scene(monkeypatch: pytest.MonkeyPatch) -> Scene:
    numbers = count()
    monkeypatch.setattr(async_client, "fresh_sha", lambda: f"{next(numbers):040x}")
    return Scene(nodes=1)


def register_slug(scene: Scene, *args: Any, **kwargs: Any) -> Any:
    return scene.run(scene.names.register_slug(*args, **kwargs))


def tried(scene: Scene) -> list[str]:
    return [request.name for request in scene.asked("Register")]


def refuse(scene: Scene, times: int) -> None:
    scene.nodes["a:1"].script = [taken] * times


@pytest.mark.parametrize(
    ("slug", "expected"),
    (
        ("a" * 40, True),
        ("0123456", True),
        ("012345", False),
        ("a" * 41, False),
        ("0123456A", False),
        ("hello-world", False),
        ("defaced\n", False),
        ("", False),
    ),
)
def test_looks_like_sha_is_7_to_40_lower_case_hex_digits(slug: str, expected: bool) -> None:
    assert looks_like_sha(slug) is expected


def test_a_refused_sha_is_regenerated_with_a_new_request_id(scene: Scene) -> None:
    """Without a slug, the client tries whole generated SHAs, each as another request."""
    refuse(scene, 2)
    record = register_slug(scene, "post:", owner="anonymous")
    assert record.name == f"post:{2:040x}"
    assert record.owner == "anonymous"
    assert tried(scene) == [f"post:{n:040x}" for n in range(3)]
    assert len({request.request_id for request in scene.asked("Register")}) == 3


def test_attempts_bound_the_search(scene: Scene) -> None:
    refuse(scene, 99)
    with pytest.raises(errors.SlugsExhausted, match="all 16 slugs"):
        register_slug(scene, "post:")
    assert len(tried(scene)) == 16
    with pytest.raises(errors.SlugsExhausted, match="3 slugs"):
        register_slug(scene, "post:", attempts=3)


def test_short_takes_the_shortest_free_abbreviation(scene: Scene) -> None:
    refuse(scene, 2)
    assert register_slug(scene, "post:", short=True).name == "post:" + "0" * 9
    assert tried(scene) == ["post:" + "0" * digits for digits in (7, 8, 9)]


def test_a_chosen_slug_is_tried_once_and_never_replaced(scene: Scene) -> None:
    refuse(scene, 1)
    with pytest.raises(errors.NameTaken) as caught:
        register_slug(scene, "post:", slug="hello", owner="account-17")
    assert caught.value.record.owner == "somebody"
    assert caught.value.metadata == {"name": "post:hello", "refusal": "TAKEN"}
    assert tried(scene) == ["post:hello"]
    assert register_slug(scene, "post:", slug="hello").name == "post:hello"


def test_a_chosen_sha_is_tried_first_then_regenerated(scene: Scene) -> None:
    """A given slug that looks like a SHA counts as generated once it is refused."""
    refuse(scene, 1)
    assert register_slug(scene, "post:", slug="c0ffee0").name == "post:" + "0" * 40
    assert tried(scene) == ["post:c0ffee0", "post:" + "0" * 40]


def test_a_lost_answer_does_not_start_another_slug(scene: Scene) -> None:
    """A retry after a lost answer asks for the same slug under the same id."""
    scene.nodes["a:1"].script = [errors.OutcomeUnknown("?")]
    register_slug(scene, "post:")
    first, second = scene.asked("Register")
    assert first == second


def test_an_unknown_outcome_names_its_slug(scene: Scene) -> None:
    scene.nodes["a:1"].script = [errors.OutcomeUnknown("?")] * 1000
    with pytest.raises(errors.OutcomeUnknown) as caught:
        register_slug(scene, "post:")
    assert caught.value.metadata["name"] == "post:" + "0" * 40
    assert caught.value.request_id == scene.asked("Register")[0].request_id


# How many slugs are tried if each gets this refusal: whole ones, and short ones. Otherwise 16.
_TRIED = {
    registry.OWNER_LIMIT: (1, 1),
    registry.NAMESPACE_FULL: (1, 1),
    registry.INVALID_BY_POLICY: (1, 16),
}


@pytest.mark.parametrize("refusal", registry.Refusal.values()[1:])
@pytest.mark.parametrize("short", (False, True))
def test_an_error_that_another_slug_cannot_fix_ends_the_search(
    scene: Scene, refusal: registry.Refusal.ValueType, short: bool
) -> None:
    """It is raised as it is; a longer abbreviation may be long enough."""
    asked = _TRIED.get(refusal, (16, 16))[short]

    def refused(request: registry.RegisterRequest) -> registry.RegisterResponse:
        return registry.RegisterResponse(refusal=refusal, revision=1)

    scene.nodes["a:1"].script = [refused] * 99
    with pytest.raises(errors.NameTaken if asked == 1 else errors.SlugsExhausted) as caught:
        register_slug(scene, "post:", short=short)
    assert len(tried(scene)) == asked
    if isinstance(caught.value, errors.NameTaken):
        assert caught.value.result.refusal.name == registry.Refusal.Name(refusal)
