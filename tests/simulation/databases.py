"""What the log means for the label of `rivals`.

They have their own namespace, without a policy. The model takes the rule for takeovers from
`core/labels.py`, which `tests/properties/test_labels_protocol.py` explores.
"""

from __future__ import annotations

from typing import Any

from msgspec.structs import replace

from namestore.core import databases, queries
from namestore.core.commands import (
    Claim,
    Command,
    Open,
    Register,
    Release,
    Repair,
    ReplaceDatabase,
    ReportDatabase,
    ResetDatabase,
)
from namestore.core.identities import database_in
from namestore.core.labels import Copies, admits, after_refusal, after_report, successor
from namestore.core.values import Holder
from tests.properties.registry_model import Answer, Holding, RegistryModel
from tests.simulation.watch import Violation
from tests.simulation.wire import LABEL, uses_label

NAMESPACE = "site"


def identity_in(command: Any) -> str:
    return (
        command.identities[0] if isinstance(command, Register) else getattr(command, "identity", "")
    )


class LabelModel(RegistryModel):
    """The registry's model, with the record of `LABEL`."""

    def __init__(self) -> None:
        super().__init__()
        self._replacements: set[bytes] = set()
        self._forget_label()

    def _forget_label(self) -> None:
        self._holder, self._interval_ms = Holder(), 5000
        self._refused: Copies = ()
        self._created_ms = self._heard_ms = self._taken_at = 0
        self._compared_at: int | None = None  # None: it has no namespace

    def check_label(self, view: Any) -> None:
        """Raises `Violation` unless a state has the same holder."""
        record = databases.stored(queries.trial(view), LABEL)
        found = (record.holder, record.since_revision) if record else (Holder(), 0)
        if found != (self._holder, self._taken_at):
            raise Violation("one database has a label", f"{found} instead of {self._holder}")

    def decide(self, command: Command) -> list[Answer]:
        inner = command.command if isinstance(command, Repair) else command
        if not uses_label(inner):
            return super().decide(command)
        if self.is_closed and isinstance(command, Register | Release | Claim | ResetDatabase):
            return [self._say("CLOSED")]
        if isinstance(inner, ResetDatabase):
            for key in inner.rows:
                self._reset(inner, key[:1], key[1:].decode())
        elif isinstance(inner, ReplaceDatabase) and inner.request_id in self._replacements:
            pass
        elif not self._admits(inner):
            return [self._say("WRONG")]
        elif not isinstance(inner, ReportDatabase | ReplaceDatabase):
            return super().decide(command)
        return [self._say("ACCEPTED")]

    def _admits(self, command: Any) -> bool:
        identity, now_ms = identity_in(command), self.time_ms + self.set_back_ms
        closure = self.resumed_at * self.is_closed
        if not self._created_ms:
            self._created_ms, self._heard_ms, self._holder = self.time_ms, now_ms, Holder(identity)
        old = new = self._holder
        if isinstance(command, ReplaceDatabase):
            self._replacements.add(command.request_id)
            now_ms = max(now_ms, self._heard_ms + 1)
            new = old if admits(old, identity) else successor(old, self._refused, identity, now_ms)
            new, self._heard_ms = replace(new, confirmed_in=closure), now_ms
        elif isinstance(command, ReportDatabase):
            is_silent = now_ms - max(self._heard_ms, closure // 1000) >= 3 * self._interval_ms
            new = after_report(
                old,
                self._refused,
                identity,
                command.server,
                now_ms=self.time_ms,
                is_silent=is_silent,
                closure=closure,
            )
        self._holder, has_moved = new, new.identity != old.identity
        self._taken_at = self.revision if has_moved else self._taken_at
        is_other = database_in(new.identity) != database_in(old.identity)
        if is_other or (closure and (has_moved or new.is_outdated)):
            self._compared_at = self._compared_at and 0
        self._refused = tuple(
            each for each in self._refused if not admits(new, each.server.identity)
        )
        if new.identity != identity or new.is_outdated:
            server = getattr(command, "server", None)
            self._refused = after_refusal(self._refused, identity, server, self.time_ms)
            return False
        if isinstance(command, ReportDatabase):
            ((_, found),) = command.compared
            self._heard_ms, self._interval_ms = now_ms, command.server.interval_ms
            self._compared_at = found.revision if found.matching else 0
        elif isinstance(command, Claim | Register):
            self._compared_at = self._compared_at or 0
        return True

    def _open(self, command: Open) -> Answer:
        waits = self._compared_at is not None and self._compared_at < self.resumed_at
        return (
            self._say("NOT_COMPARED") if waits and not command.without else super()._open(command)
        )

    def _reset(self, command: ResetDatabase, kind: bytes, key: str) -> None:
        self.by, holding = command.by, self.held.get(key)
        if kind == b"q":
            self._settle(LABEL, key, committed=False)
        elif kind == b"n" and holding and key not in self.pending:
            if holding.changed <= command.revision:
                if self.shared.pop(key, None):
                    holding = self._replace(holding, "UPDATED")
                self._end(holding, "RELEASED", skip=True)
        elif kind == b"b" and key in self.left and self.left[key].revision <= command.revision:
            del self.left[key]
        elif kind == b"l" and self._created_ms == command.create_time_ms:
            self._forget_label()

    def _change(self, command: Any) -> Answer:
        if uses_label(command) and isinstance(old := self._held(command), Holding):
            if old.revision > self._taken_at:
                return self._say("STALE_FENCE", old)
            self._close(old.name)
        return super()._change(command)

    def _waits(self, name: str, owner: str, reconciling: bool = False) -> Answer | None:
        """In this namespace, only lost rows leave hold-backs, which their database passes."""
        return None if name.startswith(NAMESPACE) else super()._waits(name, owner, reconciling)

    def _is_vacated(self, there: Holding, command: Claim) -> bool:
        passing = replace(command, override=True) if uses_label(command) else command
        return super()._is_vacated(there, passing)
