"""The same calls in each format of the log, for every rule by which the formats differ.

The log of `test_core_bytes` is frozen before the next format exists, so it need not reach the rules
that the next format changes. If an old rule were deleted unnoticed, an old and a new node would
apply the same entry differently. `design/upgrades.md` says how to add a rule.

Each line of a file has a log entry, and a digest of its decisions and of the state after it.
"""

from collections.abc import Callable
from hashlib import sha256
from pathlib import Path

import pytest

from namestore.policy import HoldBack, Policy
from namestore.server.core.commands import ENTRY_VERSION
from namestore.server.core.values import encode, encode_decision
from tests.support.lives import Life
from tests.support.registry_driver import RegistryDriver

FOLDER = Path(__file__).parent / "core" / "rules"

_POLICY = Policy(
    profile="exact",
    hold_back=HoldBack.fixed(3600),
    redirect_after_rename=True,
    held_back_per_owner_max=2,
)


def same_policy(life: Life) -> None:
    """Format 1 gives the active policy a new version if it is set again. Format 2 does not."""
    life.put(_POLICY)


def without_owners(life: Life) -> None:
    """In format 1, names without an owner share one limit of hold-backs. Format 2 has none."""
    for name in ("user:a", "user:b", "user:c"):
        life.take(name, "")
        life.let_go(name, "")


def redirect_to_later_holding(life: Life) -> None:
    """The owner returns to b. Format 1 then removes the redirect from a, and format 2 keeps it."""
    _rename_and_wait(life, "ab", "bc", "cb")


def redirect_through_later_holding(life: Life) -> None:
    """The owner also leaves b again. Only format 2 follows the redirect from a through b to d."""
    _rename_and_wait(life, "ab", "bc", "cb", "bd")


def _rename_and_wait(life: Life, *renames: str) -> None:
    life.take("user:a")
    for old, new in renames:
        assert life.rename(f"user:{old}", f"user:{new}") == "RENAMED"
    life.pass_seconds(86400)
    for _ in range(3):  # each entry removes only a few hold-backs and redirects
        life.registry.apply()


# The calls that reach each rule, and the format that has changed the rule.
_CHANGED_IN = {
    same_policy: 2,
    without_owners: 2,
    redirect_to_later_holding: 2,
    redirect_through_later_holding: 2,
}
_FORMATS = range(1, ENTRY_VERSION + 1)

Calls = Callable[[Life], None]


def _path(calls: Calls, format_: int) -> Path:
    return FOLDER / f"{calls.__name__}-{format_}.hex"


def _column(path: Path, place: int) -> list[str]:
    return [line.split()[place] for line in path.read_text().splitlines()]


def _text(log: list[bytes]) -> str:
    """Applies a log from the start, and returns the text of its file."""
    registry, lines = RegistryDriver(), []
    for data in log:
        decisions = list(map(encode_decision, registry.apply_log_entry(data)))
        digest = sha256(encode((decisions, sorted(registry.state.content.items()))))
        lines.append(f"{data.hex()} {digest.hexdigest()[:16]}\n")
    return "".join(lines)


@pytest.mark.parametrize("format_", _FORMATS)
@pytest.mark.parametrize("calls", _CHANGED_IN)
def test_an_entry_is_decided_by_the_rules_of_its_format(calls: Calls, format_: int) -> None:
    path = _path(calls, format_)
    log = list(map(bytes.fromhex, _column(path, 0)))
    assert _text(log) == path.read_text(), f"format {format_} is frozen: see design/upgrades.md"


@pytest.mark.parametrize(("calls", "format_"), _CHANGED_IN.items())
def test_the_files_reach_their_rule(calls: Calls, format_: int) -> None:
    """If both formats had the same results, the files would not notice the loss of a rule."""
    assert _column(_path(calls, format_ - 1), 1) != _column(_path(calls, format_), 1)


def write_missing() -> None:
    FOLDER.mkdir(exist_ok=True)
    for calls in _CHANGED_IN:
        for format_ in _FORMATS:
            if not _path(calls, format_).exists():
                life = Life()
                life.registry.format = format_
                life.put(_POLICY)
                calls(life)
                _path(calls, format_).write_text(_text(life.registry.log))
