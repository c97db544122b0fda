"""The commands about the life of a name and of a namespace: what they say, and how they end."""

from __future__ import annotations

from datetime import timedelta
from pathlib import Path

import pytest

from namestore.policy import HoldBack, Policy, Profile
from tests.support.observed_store import EPOCH, ObservedStore
from tests.unit.cli.conftest import Run


@pytest.mark.parametrize(
    ("ttl", "seconds"), (("90", 90), ("90s", 90), ("15m", 900), ("1.5h", 5400), ("7d", 604800))
)
def test_ttl_accepts_seconds_and_units(
    run: Run, store: ObservedStore, ttl: str, seconds: float
) -> None:
    result = run("register", "user:a", "--ttl", ttl)
    assert store.records["user:a"].expire_time == EPOCH + timedelta(seconds=seconds)
    assert " until 2030-01-" in result.stdout


@pytest.mark.parametrize(
    "arguments", (("confirm", "user:a"), ("rename", "user:a", "user:b"), ("release", "user:a"))
)
def test_a_fence_protects_a_later_holding(
    run: Run, store: ObservedStore, arguments: tuple[str, ...]
) -> None:
    held = store.holds("user:a")
    assert run(*arguments, "--create-revision", "9").exit_code == 1
    assert store.records == {"user:a": held}
    assert run(*arguments, "--create-revision", "1").exit_code == 0


def test_namespace_set_replaces_the_current_policy(
    run: Run, store: ObservedStore, tmp_path: Path
) -> None:
    """The version it replaces is looked up, unless one is expected."""
    slug, username = tmp_path / "slug.toml", tmp_path / "username.toml"
    slug.write_text('profile = "slug"')
    username.write_text('profile = "username"')
    assert run("namespace", "set", "user", "--policy", str(slug)).exit_code == 0
    assert run("namespace", "set", "user", "--policy", str(username)).exit_code == 0
    in_force = store.names.get_namespace("user")
    assert in_force.policy == Policy(profile=Profile.USERNAME)
    stale = run("namespace", "set", "user", "--policy", str(slug), "--expected-version", "0")
    assert stale.exit_code == 1
    # A retry would expect another version, and be another request.
    retried = run("namespace", "set", "user", "--policy", str(slug), "--request-id", "a")
    assert (retried.exit_code, "--expected-version" in retried.stderr) == (2, True)
    assert store.names.get_namespace("user") == in_force


def test_namespace_set_reads_the_output_of_namespace_get(
    run: Run, store: ObservedStore, tmp_path: Path
) -> None:
    policy = Policy(
        profile=Profile.USERNAME,
        length_min=3,
        look_alikes=True,
        reserved=('a "quoted" \\ word', "zo\u00e9*", "\x7f\U0001f600"),
        hold_back=HoldBack(50, 60, 3600),
    )
    assert store.names.put_namespace("user", policy)
    file = tmp_path / "policy"
    file.write_text(run("namespace", "get", "user").stdout)
    assert run("namespace", "set", "post", "--policy", str(file)).exit_code == 0
    assert store.names.get_namespace("post").policy == policy
    assert run("namespace", "get", "nothing").exit_code == 1
