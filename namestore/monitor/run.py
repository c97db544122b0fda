"""The monitor's loop: read all statuses, let `plan` decide, carry out at most one action.

It stores nothing, so it can be stopped at any moment. Invariant: only the given endpoints determine
the cluster. A node at any other address counts only if it belongs to the same one.
"""

from __future__ import annotations

import math
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple

from namestore import NameStore
from namestore.client.endpoints import parse_endpoints
from namestore.client.values import EndpointStatus, NodeStatus
from namestore.errors import InvalidRequest, NamestoreError
from namestore.monitor.hosts import Hosts, HostsFailed
from namestore.monitor.plan import Action, Host, Planner, Verb, View, leader_in
from namestore.monitor.settings import Settings

LOOK_EVERY_S = 2.0
_STATUS_S = 2.0
# Short, so that the monitor keeps looking. A new member continues to catch up meanwhile.
_CHANGE_S = 8.0


class Event(NamedTuple):
    """Something that the monitor reports.

    Attributes:
        state: "waits", "would" (in a dry run), "begins", "done" or "failed".
        action: None if the event concerns no action.
        message: What it waits for, the reason of the action, or the error.
    """

    state: str
    action: Action | None
    message: str

    def __str__(self) -> str:
        if self.action is None:
            return f"{self.state}: {self.message}" if self.message else "all is well"
        verb, node_id, region = self.action.verb, self.action.node_id, self.action.host.region
        what = {
            Verb.TRANSFER: f"make {node_id} the leader",
            Verb.CREATE: f"create host {node_id}" + (f" in {region}" if region else ""),
            Verb.ADD: f"add {node_id} as a replica",
            Verb.PROMOTE: f"make {node_id} a voter",
            Verb.REMOVE: f"remove member {node_id}",
            Verb.DESTROY: f"destroy host {node_id}",
        }[verb]
        return {
            "would": f"would {what}: {self.message}",
            "begins": f"{what}: {self.message}",
            "done": f"  done: {what}",
            "failed": f"  not finished: {self.message}",
        }[self.state]


class Monitor:
    """Watches one cluster. Not thread-safe.

    Args:
        settings: What it does.
        endpoints: Some nodes of the cluster. It finds the other members through them.
        access: The credentials, as arguments for `NameStore`. They need the right `operate`.
        report: Receives each action, and each change of what the monitor waits for.
        dry_run: Report the next action, but do nothing.

    Raises:
        ConfigError: An endpoint is invalid.
    """

    def __init__(
        self,
        settings: Settings,
        endpoints: str | Sequence[str],
        access: Mapping[str, Any],
        report: Callable[[Event], None],
        *,
        dry_run: bool = False,
    ) -> None:
        self._settings, self._access, self._report = settings, access, report
        self._dry_run = dry_run
        self._endpoints = parse_endpoints(endpoints)
        self._planner = Planner(settings)
        self._hosts = Hosts(settings.hosts, settings.directory)
        self._listed: Mapping[str, Host] = {}
        self._list_at = -math.inf
        self._cluster_id = ""
        # The given endpoints and the members' addresses, and a client for them.
        self._addresses = self._endpoints
        self._store = NameStore(self._addresses, **access)
        self._said = ""

    def run(self, stop: threading.Event, every: float = LOOK_EVERY_S) -> None:
        """Looks at the cluster every so many seconds until `stop` is set. Call it only once.

        Raises:
            InvalidRequest: The nodes run on a database.
        """
        try:
            while not stop.is_set():
                if not self._look():
                    stop.wait(every)
        finally:
            self._store.close()

    def _look(self) -> bool:
        """Returns whether an action succeeded, so that the next one may be due."""
        self._list_hosts()  # first, because it can be slow, and the statuses must be fresh
        addresses, answers = self._addresses, self._statuses()
        if self._addresses != addresses:  # ask the new members too
            answers = self._statuses()
        statuses = {status.node_id: status for status in answers.values()}
        if not statuses:
            self._planner.decide(View(time.monotonic(), {}, {}))
            return False
        step = self._planner.decide(View(time.monotonic(), statuses, self._listed))
        if isinstance(step, str):
            self._say_once(Event("waits", None, step))
            return False
        if self._dry_run:
            self._say_once(Event("would", step, step.reason))
            return False
        leader = leader_in(statuses)
        self._said = ""
        self._report(Event("begins", step, step.reason))
        result: Host | NamestoreError | None
        try:
            address = next(address for address, status in answers.items() if status is leader)
            with NameStore(address, timeout=_CHANGE_S, **self._access) as store:
                result = self._carry_out(step, store)
        except NamestoreError as error:
            result = error
        self._planner.record(step, result, time.monotonic())
        if isinstance(result, NamestoreError):
            self._report(Event("failed", step, result.message))
            return False
        self._report(Event("done", step, ""))
        return True

    def _carry_out(self, action: Action, store: NameStore) -> Host | None:
        node_id, host, members = action.node_id, action.host, action.members
        match action.verb:
            case Verb.TRANSFER:
                store.transfer_leadership(node_id, timeout=_CHANGE_S)
            case Verb.CREATE:
                self._list_at = -math.inf
                return self._hosts.create(node_id, host.region, members)
            case Verb.ADD:
                store.add_member(node_id, host.raft, host.grpc, replica=True, timeout=_CHANGE_S)
            case Verb.PROMOTE:
                store.promote_member(node_id, if_members=members, timeout=_CHANGE_S)
            case Verb.REMOVE:
                silence = action.if_silent_for
                store.remove_member(
                    node_id, if_silent_for=silence, if_members=members, timeout=_CHANGE_S
                )
            case Verb.DESTROY:
                # This removes nothing. It succeeds only if a majority confirms that the node is no
                # member: the status may have come from a deposed leader.
                store.remove_member(node_id, if_members=members, timeout=_CHANGE_S)
                self._list_at = -math.inf
                self._hosts.destroy(node_id, keep_disk=action.keeps_disk)
        return None

    def _list_hosts(self) -> None:
        if not self._settings.hosts or time.monotonic() < self._list_at:
            return
        try:
            self._listed = self._hosts.list()
        except HostsFailed as error:
            self._listed = {}
            self._report(Event("failed", None, error.message))
        self._list_at = time.monotonic() + 2 * self._settings.stable_for

    def _statuses(self) -> dict[str, NodeStatus]:
        """Returns the statuses of the cluster's nodes by address. If there are none, says why."""
        answers = self._store.status(timeout=_STATUS_S)
        found = {each.endpoint: each.node for each in answers if each.node is not None}
        if any(status.database is not None for status in found.values()):
            raise InvalidRequest("this registry does not run on Raft, so it needs no monitor")
        ids = {found[each].cluster_id for each in self._endpoints if each in found} - {""}
        if len(ids) > 1:
            self._say_once(Event("waits", None, "the endpoints belong to different clusters"))
            return {}
        if ids and self._cluster_id not in ids:  # the first answer, or a restored cluster
            self._cluster_id, self._planner = ids.pop(), Planner(self._settings)
        # A new node knows no cluster id until it has received the log.
        found = {
            address: status
            for address, status in found.items()
            if status.cluster_id in (self._cluster_id, "")
        }
        if not found:
            self._say_once(Event("waits", None, f"no node answers: {_first_error(answers)}"))
            return {}
        newest = max(found.values(), key=lambda status: (status.term, status.commit_index))
        addresses = (*self._endpoints, *(member.grpc_address for member in newest.members))
        if (addresses := tuple(dict.fromkeys(addresses))) != self._addresses:
            self._store.close()
            self._addresses, self._store = addresses, NameStore(addresses, **self._access)
        return found

    def _say_once(self, event: Event) -> None:
        if str(event) != self._said:
            self._said = str(event)
            self._report(event)


def _first_error(answers: Sequence[EndpointStatus]) -> str:
    errors = (answer.error.message for answer in answers if answer.error is not None)
    return next(errors, "they belong to another cluster")
