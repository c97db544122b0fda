"""The monitor's loop: read all statuses, let `plan` decide, carry out at most one action.

The command for hosts runs in threads, so the monitor keeps looking and acting while it hangs.

It stores nothing, so it can be stopped at any moment. Invariant: only the given endpoints determine
the cluster. A node at any other address counts only if it belongs to the same one.
"""

import math
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from typing import Any, NamedTuple

from namestore import NameStore
from namestore.cli.monitor.hosts import HostsCommand, HostsFailed
from namestore.cli.monitor.metrics import Figures, serving
from namestore.cli.monitor.plan import Action, Host, ObservedCluster, Planner, Verb, leader_in
from namestore.cli.monitor.settings import MonitorSettings
from namestore.client.transport.endpoints import parse_endpoints
from namestore.client.values.cluster import EndpointStatus, MemberState, NodeStatus
from namestore.errors import NamestoreError

LOOK_EVERY_S = 2.0
_STATUS_S = 2.0
# Short, so that the monitor keeps looking. A new member continues to catch up meanwhile.
_CHANGE_S = 8.0
# Each node has at most one command at a time, and a cluster has fewer nodes.
_COMMANDS_MAX = 64


class MonitorEvent(NamedTuple):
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


class _RunningCommand(NamedTuple):
    """A `create` or `destroy` that runs in a thread, and its start in monotonic seconds."""

    action: Action
    result: Future[Host | None]
    began: float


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
        settings: MonitorSettings,
        endpoints: str | Sequence[str],
        access: Mapping[str, Any],
        report: Callable[[MonitorEvent], None],
        *,
        dry_run: bool = False,
    ) -> None:
        self._settings, self._access, self._report = settings, access, report
        self._dry_run = dry_run
        self._endpoints = parse_endpoints(endpoints)
        self._planner = Planner(settings)
        self._hosts = HostsCommand(settings.hosts, settings.directory)
        # None until the first `list` has ended. It may be the only source of a region.
        self._listed: Mapping[str, Host] | None = None if settings.hosts else {}
        self._list_at = -math.inf
        self._threads = ThreadPoolExecutor(_COMMANDS_MAX)
        self._listing: Future[dict[str, Host]] | None = None
        self._commands: tuple[_RunningCommand, ...] = ()
        self._failed_commands = 0
        # Of the last look that found a leader. The time is in seconds since the epoch.
        self._looked_at = 0.0
        self._members: tuple[MemberState, ...] = ()
        self._cluster_id = ""
        # The given endpoints and the members' addresses, and a client for them.
        self._addresses = self._endpoints
        self._store = NameStore(self._addresses, **access)
        self._said = ""

    def run(self, stop: threading.Event, every: float = LOOK_EVERY_S) -> None:
        """Looks at the cluster every so many seconds until `stop` is set. Call it only once.

        At the end, it kills the commands that still run. The next monitor repeats them.

        Raises:
            ConfigError: The address for the metrics cannot be used.
            InvalidRequest: The nodes run on PostgreSQL.
        """

        def kill_commands_on_stop() -> None:
            # Without waiting for the present look: the process may exit before that has ended.
            stop.wait()
            self._hosts.stop()

        threading.Thread(target=kill_commands_on_stop, daemon=True).start()
        with ExitStack() as stack:
            stack.callback(lambda: self._store.close())
            stack.enter_context(self._threads)
            stack.callback(self._hosts.stop)
            if self._settings.http:
                stack.enter_context(serving(self._settings.http, self._figures))
            while not stop.is_set():
                if not self._look():
                    stop.wait(every)

    def _figures(self) -> Figures:
        """Any thread can call it."""
        now = time.monotonic()
        values = {
            "last_look_timestamp_seconds": self._looked_at,
            "missing_voters": self._planner.missing_voters,
            "failed_creations_total": self._planner.failed_creations,
            "failed_commands_total": self._failed_commands,
            "command_age_seconds": max((now - each.began for each in self._commands), default=0),
        }
        return Figures({f"namestore_monitor_{k}": v for k, v in values.items()}, self._members)

    def _look(self) -> bool:
        """Returns whether an action succeeded or began, so that the next one may be due."""
        self._end_commands()
        self._list_hosts()
        addresses, answers = self._addresses, self._statuses()
        if self._addresses != addresses:  # ask the new members too
            answers = self._statuses()
        statuses = {status.node_id: status for status in answers.values()}
        if not statuses:
            self._planner.decide(ObservedCluster(time.monotonic(), {}, {}))
            return False
        if leader := leader_in(statuses):
            self._looked_at, self._members = time.time(), leader.require_raft().members
        if self._listed is None:
            return False
        step = self._planner.decide(ObservedCluster(time.monotonic(), statuses, self._listed))
        if isinstance(step, str):
            self._say_once(MonitorEvent("waits", None, step))
            return False
        if self._dry_run:
            self._say_once(MonitorEvent("would", step, step.reason))
            return False
        self._said = ""
        self._report(MonitorEvent("begins", step, step.reason))
        try:
            address = next(address for address, status in answers.items() if status is leader)
            with NameStore(address, timeout=_CHANGE_S, **self._access) as store:
                command = self._carry_out(step, store)
        except NamestoreError as error:
            self._end(step, error)
            return False
        if command is None:
            self._end(step, None)
        else:
            self._planner.begin(step)
            self._commands += (
                _RunningCommand(step, self._threads.submit(command), time.monotonic()),
            )
        return True

    def _carry_out(self, action: Action, store: NameStore) -> Callable[[], Host | None] | None:
        """Calls the cluster. Returns the command for hosts that completes the action, if any."""
        node_id, host, members = action.node_id, action.host, action.members
        remove = partial(
            store.cluster.remove_member,
            node_id,
            if_members=members,
            keep_seat=True,
            timeout=_CHANGE_S,
        )
        match action.verb:
            case Verb.TRANSFER:
                store.cluster.transfer_leadership(node_id, timeout=_CHANGE_S)
            case Verb.CREATE:
                return partial(self._hosts.create, node_id, host.region, members)
            case Verb.ADD:
                store.cluster.add_member(
                    node_id, host.raft, host.grpc, replica=True, timeout=_CHANGE_S
                )
            case Verb.PROMOTE:
                store.cluster.promote_member(node_id, if_members=members, timeout=_CHANGE_S)
            case Verb.REMOVE:
                remove(if_silent_for=action.if_silent_for)
            case Verb.DESTROY:
                # This removes nothing. It succeeds only if a majority confirms that the node is no
                # member: the status may have come from a deposed leader.
                remove()
                return partial(self._hosts.destroy, node_id, keep_disk=action.keeps_disk)
        return None

    def _end(self, action: Action, result: Host | NamestoreError | None) -> None:
        self._planner.record(action, result, time.monotonic())
        self._failed_commands += isinstance(result, HostsFailed)
        self._said = ""
        if isinstance(result, NamestoreError):
            self._report(MonitorEvent("failed", action, result.message))
        else:
            self._report(MonitorEvent("done", action, ""))

    def _end_commands(self) -> None:
        for command in [each for each in self._commands if each.result.done()]:
            self._commands = tuple(each for each in self._commands if each is not command)
            # A list that began before may be out of date.
            self._listing, self._list_at = None, -math.inf
            try:
                self._end(command.action, command.result.result())
            except HostsFailed as error:
                self._end(command.action, error)

    def _list_hosts(self) -> None:
        if self._listing is None:
            if self._settings.hosts and time.monotonic() >= self._list_at:
                self._listing = self._threads.submit(self._hosts.list)
        elif self._listing.done():
            try:
                self._listed = self._listing.result()
            except HostsFailed as error:
                self._listed = {}
                self._failed_commands += 1
                self._report(MonitorEvent("failed", None, error.message))
            self._listing, self._list_at = None, time.monotonic() + 2 * self._settings.stable_for

    def _statuses(self) -> dict[str, NodeStatus]:
        """Returns the statuses of the cluster's nodes by address. If there are none, says why."""
        answers = self._store.cluster.status(timeout=_STATUS_S)
        found = {each.endpoint: each.node for each in answers if each.node is not None}
        ids = {found[each].cluster_id for each in self._endpoints if each in found} - {""}
        if len(ids) > 1:
            self._say_once(
                MonitorEvent("waits", None, "the endpoints belong to different clusters")
            )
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
            self._say_once(MonitorEvent("waits", None, f"no node answers: {_first_error(answers)}"))
            return {}
        rafts = (status.require_raft() for status in found.values())
        newest = max(rafts, key=lambda raft: (raft.term, raft.commit_index))
        # The members of the last leader stay, because the nodes that answer may be out of date.
        members = newest.members if leader_in(found) else (*self._members, *newest.members)
        addresses = (*self._endpoints, *(member.grpc_address for member in members))
        if (addresses := tuple(dict.fromkeys(addresses))) != self._addresses:
            self._store.close()
            self._addresses, self._store = addresses, NameStore(addresses, **self._access)
        return found

    def _say_once(self, event: MonitorEvent) -> None:
        if str(event) != self._said:
            self._said = str(event)
            self._report(event)


def _first_error(answers: Sequence[EndpointStatus]) -> str:
    errors = (answer.error.message for answer in answers if answer.error is not None)
    return next(errors, "they belong to another cluster")
