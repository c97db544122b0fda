"""Invariants that must hold after each step of each node, checked by an omniscient observer.

The observer keeps its own records, independent of the code under test. It checks:

* one leader and one vote per term, and terms never decrease (Raft paper, 5.2);
* a leader has votes from a majority of the disks in its membership;
* memberships change by one voter at a time, and nodes use the newest in their log (thesis, 4.1);
* logs with an entry of the same index and term are equal up to there (5.3, log matching);
* a leader has all entries committed in earlier terms (5.4, leader completeness);
* a majority of the voters has each committed entry on disk, and committed entries never change;
* a leader's first commit is an entry of its own term (5.4.2);
* states at the same index are equal, however a node obtained them;
* messages report only durable data, and reads reflect all entries committed before;
* the log has the lowest format that the members allow, and no newer command; see `formats`;
* acknowledged entries stay in a log while the leader's term lasts (5.3);
* nodes report damage only on damaged disks, and never answer from damaged data;
* a new process finds all durable entries in its log, and no others except an interrupted write.
"""

import hashlib
from collections import Counter
from collections.abc import Iterable
from functools import lru_cache
from typing import Any, NamedTuple

from namestore.server.core.errors import DiskDamaged, DiskFailed
from namestore.server.core.values import StateMeta
from namestore.server.engines.interface import Role
from namestore.server.engines.raft.membership import decode_membership
from namestore.server.engines.raft.messages import (
    AppendEntries,
    AppendResult,
    Message,
    RequestVote,
    VoteResult,
)
from namestore.server.engines.raft.raft import KIND_MEMBERSHIP
from namestore.server.storage.interfaces import LogEntry
from tests.support.messages import kind_of
from tests.system.simulation.formats import FormatWatch


class Violation(AssertionError):
    """An invariant does not hold. `check` is its name."""

    def __init__(self, check: str, told: str) -> None:
        super().__init__(f"{check}: {told}")
        self.check = check


class Watch:
    """The checker of invariants.

    Attributes:
        committed_index: Index of the last entry that any node has considered committed.
        trail: Hash of the notable events. Runs with the same seed have the same hash.
        book: History of the memberships.
        formats: History of the log's format.
        counts: Number of other events by name.
    """

    def __init__(self) -> None:
        self.hosts: list[Any] = []
        self.committed_index = 0
        self.elections = self.messages = self.snapshots = 0
        self.counts: Counter[str] = Counter()
        self.book = Book(())
        self.formats = FormatWatch()
        self.trail = hashlib.blake2b(digest_size=16)
        self._leaders: dict[int, str] = {}
        # By term and disk: the candidate that it voted for.
        self._votes: dict[int, dict[tuple[str, str], str]] = {}
        # The logs of replaced disks.
        self._gone: dict[tuple[str, str], Any] = {}
        self._terms: dict[str, int] = {}
        # By disk: the last term in which it acknowledged entries, and the newest of these entries.
        self._acknowledged: dict[tuple[str, str], tuple[int, int]] = {}
        # By index and term: the command, and the term of the previous entry.
        self._entries: dict[tuple[int, int], tuple[bytes, int | None]] = {}
        # By disk: the index and term of entries that it proposed before that term was durable.
        self._provisional: dict[tuple[str, str], list[tuple[int, int]]] = {}
        self._committed: dict[int, LogEntry] = {}
        self._committed_in_term: dict[int, int] = {}
        self._seen_commit: dict[str, int] = {}
        self._states: dict[int, int] = {0: 0}
        self._state: dict[str, int] = {}
        self._arrivals: set[tuple[str, bytes]] = set()
        self._found: Violation | None = None

    def begin(self, hosts: list[Any], founders: list[str]) -> None:
        """Sets the machines and the founding members."""
        self.hosts, self.book = hosts, Book(founders)

    # -- turns ------------------------------------------------------------------------------

    def opened(self, host: Any) -> None:
        """Called after a process has opened its log, before it reads anything else."""
        self.formats.started(host)
        if host.log.lost:
            raise Violation("durable and found", f"{host.node_id}: {host.log.lost}")
        # The only voter leads before its term is durable. If a crash undoes the term, it may lead
        # in it again with other entries: `said` has checked that no node received the first ones.
        for index, term in self._provisional.pop(host.disk_id, ()):
            if term > max(host.log.term, host.log.last_term):
                del self._entries[index, term]

    def started(self, host: Any) -> None:
        """Called after a process has started. Its committed entries are checked again."""
        self._seen_commit[host.node_id] = 0
        if host.log.term < self._terms.get(host.node_id, 0):
            raise Violation("term kept", f"{host.node_id} has forgotten its term")
        self._check_state(host, host.state.meta.applied_index)
        self.book.counts_from(host)
        self.turned(host)

    def dies(self, host: Any) -> None:
        """Called before a process dies during a turn. Its committed entries must stay."""
        self._new_commit(host, host.engine.commit_index)

    def died(self, host: Any) -> None:
        """Called after a process died. Its state may have lost the latest changes."""
        self.formats.died(host)
        self._state[host.node_id] = digest_of(host.state)

    def wiped(self, host: Any) -> None:
        """Called before a machine gets an empty disk. The old disk's log still counts."""
        self._gone[host.disk_id] = host.log
        self._terms.pop(host.node_id, None)
        self._state[host.node_id] = 0

    def may_forget(self, host: Any, copy: Any) -> bool:
        """Whether all invariants must still hold if a node goes back to a copy of its disk.

        They must if it keeps its vote and its members, and a majority has its entries without it.
        """
        log, newest = host.log, self.book.newest
        last = self._committed.get(log.last_index)
        if last is None or last.term != log.last_term or self.book.in_flight:
            return False
        others = [each for each in self.hosts if each is not host]
        holders = [each.disk_id for each in others if each.log.has_durably(last.index, last.term)]
        return (
            copy.log.durable_vote == (log.term, log.voted_for)
            and newest.index <= copy.log.durable_commit_index
            and newest.majority(holders)
        )

    def forgets(self, host: Any) -> None:
        """Called after a machine has got an old copy of its disk."""
        self._acknowledged.pop(host.disk_id, None)
        self._state[host.node_id] = digest_of(host.state)

    def arrives(self, host: Any, snapshot_id: bytes) -> None:
        """Called when a snapshot begins to arrive, or continues after a restart."""
        if (host.node_id, snapshot_id) not in self._arrivals:
            self._arrivals.add((host.node_id, snapshot_id))
            self.counts["snapshots begun"] += 1

    def distrusts(self, host: Any) -> None:
        """Called when a node finds damage on its disk."""
        self.counts["damage found"] += 1
        self._note("damaged", host.node_id)

    def retires(self, host: Any) -> None:
        """Called when a node stops because it was removed.

        It may be the leader: it leads with a membership that excludes it until that is committed
        (thesis, 4.2.2).
        """
        self._new_commit(host, host.engine.commit_index)
        if host.disk_id in self.book.newest.voters.items():
            raise Violation("removed for good", f"{host.node_id} ends, and it counts")
        self._note("retires", host.node_id)

    def turned(self, host: Any) -> None:
        """Called after a turn of a node."""
        if self._found is not None:
            raise self._found
        engine = host.engine
        if misjudged := self.book.misjudged(host):
            raise Violation("goes by its log", misjudged)
        if engine.role is Role.LEADER and self._leaders.get(engine.term) != host.node_id:
            self._new_leader(host)
        if engine.commit_index > self._seen_commit[host.node_id]:
            self._new_commit(host, engine.commit_index)
        if host.state.meta.applied_index > engine.commit_index:
            raise Violation("applied <= committed", f"{host.node_id} applied more than that")

    def _new_leader(self, host: Any) -> None:
        term = host.engine.term
        other = self._leaders.setdefault(term, host.node_id)
        if other != host.node_id:
            raise Violation("one leader a term", f"{other} and {host.node_id} lead in term {term}")
        config = self.book.in_force(host.log)
        votes = self._votes.get(term, {})
        voted = {disk for disk, given in votes.items() if given == host.node_id}
        if host.log.durable_vote == (term, host.node_id):
            voted.add(host.disk_id)  # the only member needs no messages to vote
        if not config.majority(voted):
            raise Violation("voted in", f"{host.node_id} leads in term {term} by {sorted(voted)}")
        needed = max((i for t, i in self._committed_in_term.items() if t < term), default=0)
        entry = self._committed.get(needed)
        if entry is not None and host.log.peek_term(needed) not in (entry.term, None):
            raise Violation("leader completeness", f"{host.node_id} has another entry {needed}")
        if host.log.last_index < needed:
            raise Violation("leader completeness", f"{host.node_id} leads without entry {needed}")
        self._note("leads", host.node_id, term)

    def _new_commit(self, host: Any, commit: int) -> None:
        log, node_id = host.log, host.node_id
        for index in range(max(self._seen_commit[node_id] + 1, log.first_index), commit + 1):
            entry = log.peek(index)
            if entry is None:
                continue
            if self._committed.setdefault(index, entry) != entry:
                raise Violation("committed for good", f"{node_id} commits another entry {index}")
            if index > self.committed_index:
                self.book.commits(entry, self.hosts)
        self._seen_commit[node_id] = commit
        if commit > self.committed_index:
            self._check_majority(host, commit)
            if host.leads and log.peek_term(commit) != host.engine.term:
                raise Violation("own term first", f"{node_id} commits {commit} of an older term")
            self.committed_index = commit
            term = host.engine.term
            self._committed_in_term[term] = max(commit, self._committed_in_term.get(term, 0))
            self._note("commits", node_id, commit)

    def _check_majority(self, host: Any, commit: int) -> None:
        term, config = host.log.peek_term(commit), self.book.in_force(host.log)
        disks = {other.disk_id: other.log for other in self.hosts}
        holders = [d for d, log in (disks | self._gone).items() if log.has_durably(commit, term)]
        if not config.majority(holders):
            raise Violation(
                "commit on a majority",
                f"{host.node_id} in term {host.engine.term} calls entry {commit} committed, and of "
                f"{sorted(config.voters)} only {sorted(holders)} hold it durably",
            )

    # -- changes ----------------------------------------------------------------------------

    def appends(self, host: Any, entries: list[LogEntry]) -> None:
        """Called before entries are appended to a log."""
        if host.leads and any(entry.command[0] == KIND_MEMBERSHIP for entry in entries):
            # Check the committed entries with the old membership, which applies up to here.
            self._new_commit(host, host.engine.commit_index)
        self.book.log_changed(host)
        before = host.log.last_term
        for entry in entries:
            is_new = (entry.index, entry.term) not in self._entries
            if is_new and (problem := self.formats.problem_of(host, entry, before)):
                raise Violation("format", problem)
            mark = (entry.command, before)
            if self._entries.setdefault((entry.index, entry.term), mark) != mark:
                raise Violation(
                    "log matching", f"{host.node_id} has another entry {entry.index, entry.term}"
                )
            before = entry.term
            if host.leads and host.log.durable_vote[0] < entry.term:
                self._provisional.setdefault(host.disk_id, []).append((entry.index, entry.term))
            if entry.command[0] == KIND_MEMBERSHIP:
                self._check_change(host, entry)

    def removes(self, host: Any, start: int) -> None:
        """Called before a log loses its entries from `start` on, or those before it to a snapshot.

        The removed entries may include committed ones: a partitioned node may hear first from a
        leader that committed nothing there, and later from the leader that committed its entries.
        Then the other nodes must have these entries, and the node must not have considered them
        committed. Only a leader of a newer term may remove acknowledged entries.
        """
        log = host.log
        term, newest = self._acknowledged.get(host.disk_id, (0, 0))
        if term == host.engine.term and start <= min(newest, log.last_index):
            raise Violation(
                "acknowledged and kept",
                f"{host.node_id} removes entries from {start} on, which it acknowledged up to "
                f"{newest} in the same term {term}",
            )
        others = {each.disk_id: each.log for each in self.hosts if each is not host}
        for index in range(max(start, log.first_index), log.last_index + 1):
            entry = log.peek(index)
            if entry is None or self._committed.get(index) != entry:
                continue
            holders = [d for d, other in others.items() if other.has_durably(index, entry.term)]
            knew = index <= self._seen_commit[host.node_id]
            if knew or not self.book.newest.majority(holders):
                raise Violation("committed for good", f"{host.node_id} removes entry {index}")

    def _check_change(self, host: Any, entry: LogEntry) -> None:
        """Checks a membership that a leader adds to its log, which begins a change."""
        before, after = self.book.in_force(host.log), self.book.read(entry)
        begins = host.leads and entry.term == host.engine.term
        if after is None or not begins or before.index == 0:
            return
        if before.index > host.engine.commit_index:
            raise Violation("one change at a time", f"{before} is not committed before {after}")
        if host.log.peek_term(host.engine.commit_index) != entry.term:
            raise Violation("one change at a time", f"{after} before an entry of its own term")
        if before.differs_by(after) > 1:
            raise Violation("one change at a time", f"from {before} to {after} in one step")

    def writes(self, host: Any, changes: Any, meta: StateMeta, write: Any) -> None:
        """Applies changes to a state, and checks the result."""
        state, keys = host.state, list(changes)
        digest = self._state.get(host.node_id, 0)
        values = state.peek()
        for key in keys:
            digest += mark(key, changes[key]) - mark(key, values.get(key))
        write(changes, meta)
        self._state[host.node_id] = digest
        self._check_state(host, meta.applied_index)

    def installs(self, host: Any, directory: Any, install: Any) -> None:
        """Replaces a state by a snapshot, and checks the result."""
        install(directory)
        self.snapshots += 1
        self.book.log_changed(host)
        self._state[host.node_id] = digest_of(host.state)
        self._note("installs", host.node_id, host.state.meta.applied_index)
        if host.state.unreadable:
            raise Violation("damage stays where it is", f"{host.node_id} takes over bad blocks")
        self._check_state(host, host.state.meta.applied_index)

    def _check_state(self, host: Any, applied: int) -> None:
        digest = self._state.get(host.node_id, 0)
        if self._states.setdefault(applied, digest) != digest:
            raise Violation("equal states", f"{host.node_id} differs from others at {applied}")

    def end(self, hosts: list[Any]) -> None:
        """Checks at the end of a run that all states are equal, and match the changes."""
        digests = {host.node_id: digest_of(host.state) for host in hosts}
        if len(set(digests.values())) != 1:
            raise Violation("equal states", f"the replicas differ at the end: {digests}")
        for host in hosts:
            if digests[host.node_id] != self._state.get(host.node_id, 0):
                raise Violation("equal states", f"{host.node_id} changed behind our back")
            if host.unanswered:
                raise Violation("answered", f"{host.node_id} left {host.unanswered} waiting")

    # -- messages and callers ---------------------------------------------------------------

    def said(self, host: Any, target: str, message: Message) -> None:
        """Called before a message is sent. The data that it reports must be durable."""
        self.messages += 1
        log, node_id = host.log, host.node_id
        numbers = getattr(message, "term", None), getattr(message, "index", None)
        self._note(kind_of(message), node_id, target, *numbers)
        if isinstance(message, AppendEntries) and log.durable_vote[0] < message.term:
            raise Violation("durable before said", f"{node_id} leads in term {message.term}")
        if not isinstance(message, AppendResult | RequestVote | VoteResult):
            return
        if not isinstance(message, AppendResult) and message.pre_vote:
            return
        term, vote = log.durable_vote
        if term < message.term:
            raise Violation("durable before said", f"{node_id} speaks in term {message.term}")
        # With a newer durable term, the old term's data no longer binds the node, but still counts.
        overtaken, self._terms[node_id] = term > message.term, term
        if isinstance(message, AppendResult):
            unsynced = message.success and log.durable_last_index < message.index
            if unsynced and not overtaken:
                raise Violation("durable before said", f"{node_id} acknowledges unsynced entries")
            if message.success:
                disk, said = host.disk_id, (message.term, message.index)
                self._acknowledged[disk] = max(said, self._acknowledged.get(disk, said))
        elif isinstance(message, RequestVote):
            self.elections += 1
            self._vote(host, message.term, node_id, node_id if overtaken else vote)
        elif message.granted:
            self._vote(host, message.term, target, target if overtaken else vote)

    def _vote(self, host: Any, term: int, given: str, durable: str | None) -> None:
        node_id, votes = host.node_id, self._votes.setdefault(term, {})
        if votes.setdefault(host.disk_id, given) != given:
            raise Violation("one vote a term", f"{node_id} votes twice in term {term}")
        if durable != given:
            raise Violation("durable before said", f"{node_id} votes before it is durable")

    def read(self, host: Any, committed: int) -> None:
        """Called when a read is answered. `committed` was the commit index when it began."""
        if host.state.meta.applied_index < committed and self._found is None:
            # Raised after the turn, because the engine catches the exceptions of its callers.
            self._found = Violation(
                "reads see all before", f"{host.node_id} answers from an older state"
            )

    def clock_set(self, host: Any) -> None:
        """Called before a node's wall clock is set."""

    def fatal(self, host: Any, error: Exception) -> None:
        """Called when a node stops itself, although its disk and configuration are correct."""
        check = "no node stops itself"
        if isinstance(error, DiskFailed | DiskDamaged):
            check = "disk fault" if isinstance(error, DiskFailed) else "damage stays where it is"
        raise Violation(check, f"{host.node_id}: {error!r}") from error

    def _note(self, *what: Any) -> None:
        self.trail.update(repr(what).encode())


# -- memberships ------------------------------------------------------------------------------

# The history of memberships, by disk.
#
# A voter is a node id together with the incarnation of its data directory, so a node with another
# data directory is another voter. This code does not use the engine's logic: it reads memberships
# from the entries, and determines itself which one applies to a log (the newest one, committed or
# not; Raft thesis, section 4.1).

_KIND_MEMBERSHIP = 2

# Node id and incarnation of the data directory. "" matches any incarnation.
Disk = tuple[str, str]


class Config(NamedTuple):
    """A membership in a log.

    Attributes:
        voters: Incarnations by node id.
        members: The voters, and the nodes that will become voters.
        vacant: The former voters whose seats are vacant.
    """

    index: int  # type: ignore[assignment]  # hides tuple.index, which is never called
    term: int
    voters: dict[str, str]
    members: frozenset[str]
    vacant: tuple[str, ...] = ()

    def majority(self, disks: Iterable[Disk]) -> bool:
        """Whether these disks contain a majority of the voters."""
        found = {i for i, incarnation in disks if self.voters.get(i, "?") in ("", incarnation)}
        return 2 * len(found) > len(self.voters)

    def differs_by(self, other: Config) -> int:
        """Returns the number of voters that are in only one of the two."""
        return len(set(self.voters.items()) ^ set(other.voters.items()))


class Book:
    """All memberships of one run."""

    def __init__(self, founders: Iterable[str]) -> None:
        ids = list(founders)
        founding = Config(0, 0, dict.fromkeys(ids, ""), frozenset(ids))
        self._configs = {(0, 0): founding}
        self.committed = [founding]
        # Disks that were voters in any committed membership.
        self.once_voters: set[Disk] = set()
        # Voters' disks, with the latest life of the process that knows about it.
        self._counted: dict[Disk, int] = {}
        # The same for processes that do not know it yet, with the membership that contains them.
        self._unheard: dict[Disk, tuple[int, Config]] = {}
        # Nodes whose log has changed since the last check of their membership.
        self._changed: set[str] = set()

    @property
    def newest(self) -> Config:
        """The newest committed membership."""
        return self.committed[-1]

    @property
    def in_flight(self) -> list[Config]:
        """Memberships in a log that are not committed, and may never be."""
        return [c for c in self._configs.values() if c.index > self.newest.index]

    def read(self, entry: LogEntry) -> Config | None:
        """Records and returns the membership in an entry, or returns None."""
        if entry.command[0] != _KIND_MEMBERSHIP:
            return None
        membership = decode_membership(entry.command[1:])
        voters = {m.node_id: m.incarnation for m in membership.members if m.voter}
        members = frozenset(m.node_id for m in membership.members)
        config = Config(entry.index, entry.term, voters, members, membership.vacant)
        return self._configs.setdefault((entry.index, entry.term), config)

    def commits(self, entry: LogEntry, hosts: list[Any]) -> None:
        """Called when an entry is committed."""
        config = self.read(entry)
        if config is None or config.index <= self.newest.index:
            return
        self.committed.append(config)
        self.once_voters |= set(config.voters.items())
        for host in hosts:
            disk = host.disk_id
            if host.running and disk in config.voters.items():
                self._unheard[disk] = (host.lives, config)
                self._hears(host)

    def _hears(self, host: Any) -> None:
        """Checks whether a new voter has received the membership that contains it.

        A node that was added and removed again before it received either change continues to wait.
        """
        disk = host.disk_id
        if disk in self._unheard:
            lives, config = self._unheard[disk]
            if lives == host.lives and _holds(host.log, config):
                self._counted[disk] = lives
                del self._unheard[disk]

    def counts_from(self, host: Any) -> None:
        """Called when a process starts, which knows from its log whether it is a voter."""
        disk = host.disk_id
        if disk in self.in_force(host.log).voters.items():
            self._counted[disk] = host.lives

    def in_force(self, log: Any, end: int | None = None) -> Config:
        """Returns the membership that applies to a log, or would if it ended at `end`."""
        end = log.last_index if end is None else end
        for config in sorted(self._configs.values(), key=lambda c: c[:2], reverse=True):
            if config.index > end:
                continue
            if config.index < log.first_index:
                if config in self.committed:
                    return config
            elif _holds(log, config):
                return config
        return self._configs[(0, 0)]

    def log_changed(self, host: Any) -> None:
        """Schedules a check of the node's membership after its turn."""
        self._changed.add(host.node_id)

    def misjudged(self, host: Any) -> str:
        """Returns how a node's membership differs from the one in its log, or ""."""
        if host.node_id not in self._changed:
            return ""
        self._changed.discard(host.node_id)
        self._hears(host)
        config, membership = self.in_force(host.log), host.engine.membership
        voters = {m.node_id: m.incarnation for m in membership.members if m.voter}
        if config.index == 0 or voters == config.voters:
            return ""  # before the first membership, the node uses its configuration file
        return f"{host.node_id} counts {sorted(voters)}, and its log says {config}"

    def left_behind(self, hosts: list[Any]) -> list[str]:
        """Returns removed nodes that do not know it, or that know it but continue to run.

        Nodes that know no leader are excluded, because they cannot learn it.
        """
        newest = self.newest
        found: list[str] = []
        if newest.index == 0:
            return found  # the cluster never agreed on a membership
        leading = [other for other in hosts if other.leads]
        leader = max(leading, key=lambda other: other.term, default=None)
        for host in hosts:
            disk = host.disk_id
            if not host.running or disk in newest.voters.items() or disk not in self.once_voters:
                continue
            knows = self.in_force(host.log, host.engine.commit_index)
            if disk not in knows.voters.items():
                stays = self._counted.get(disk) == host.lives
            else:
                believes = self.in_force(host.log)
                stays = leader is not None and leader.node_id in believes.members
            if stays:
                found.append(host.node_id)
        return found


def _holds(log: Any, config: Config) -> bool:
    """Whether a log contains the entry with this membership, or has dropped it."""
    if config.index > log.last_index:
        return False
    return bool(config.index < log.first_index or log.peek_term(config.index) == config.term)


# -- states -----------------------------------------------------------------------------------


@lru_cache(maxsize=8192)  # every replica writes the same
def mark(key: bytes, value: bytes | None) -> int:
    """Returns a number for a key and its value. The sum identifies a state, in any order."""
    if value is None:
        return 0
    digest = hashlib.blake2b(value, key=hashlib.blake2b(key, digest_size=32).digest())
    return int.from_bytes(digest.digest()[:16], "big")


def digest_of(state: Any) -> int:
    """Returns the digest of all keys and values of a state."""
    return sum(mark(key, value) for key, value in state.peek().items())
