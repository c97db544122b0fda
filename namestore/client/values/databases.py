"""The values of `names.databases`, and their conversion from and to protobuf messages."""

from datetime import datetime
from typing import Any

from namestore.api.limits import EXAMPLES_MAX
from namestore.api.refusals import Refusal
from namestore.client.values.conversion import known_member, time_from, value
from namestore.client.values.names import NameRecord, record_from
from namestore.v1 import (
    databases_pb2,
    records_pb2,
)


@value
class Comparison:
    """The result of comparing all rows of a namespace with the registry.

    It lets a closed cluster open if it began after the closure, no name is missing, and a row
    matches or there are fewer than three.

    Attributes:
        namespace: The namespace.
        revision: `Database.revision` before the comparison read anything.
        rows: The number of rows with a name.
        matching: The rows whose names are recorded for them at the end. A skipped row does
            not count.
        missing: The rows whose names a further repair would register.
        differences: The other differences, which are left to a person.
        without_row: Those of `differences` that are names without a row.
        time: When it was reported. The registry sets it.
    """

    namespace: str
    revision: int
    rows: int
    matching: int
    missing: int = 0
    differences: int = 0
    without_row: int = 0
    time: datetime | None = None


@value
class DatabaseNamespace:
    """A namespace in which a database has names.

    Attributes:
        name: The namespace.
        owner_prefixes: How the owners of its rows begin, if the database has reported that.
        comparison: The last comparison, if there was one.
        is_awaited: Whether the cluster stays closed until a comparison succeeds.
        has_agent: Whether its columns are protected. If fields also use it, it is listed twice.
        is_in_doubt: Whether the last comparison may have read a stale server, because
            `Database.servers` has another one.
    """

    name: str
    owner_prefixes: tuple[str, ...]
    comparison: Comparison | None
    is_awaited: bool
    has_agent: bool
    is_in_doubt: bool


@value
class Sighting:
    """A database that has tried to use another one's label, or a server that an agent has seen.

    Attributes:
        identity: Its identity; empty if it gave none.
        description: For people: where the server is. Empty: unknown.
        time: When it was last seen.
    """

    identity: str
    description: str
    time: datetime


@value
class Database:
    """What the registry knows about a label.

    Attributes:
        label: The label.
        identity: The database that has it. Empty: it is not bound.
        create_time: The first use of the label.
        last_report: The last report, if there was one.
        last_sweep: The last sweep, if there was one.
        namespaces: Its namespaces.
        refused: Up to 4 databases that were refused within the last day, newest first.
        replaced: Up to 16 identities that had the label before, newest first.
        position: The last position that the database has reported, or 0.
        pending: From `get` and `list`: the number of its claims that are not settled.
        shared: From `get` and `list`: the number of its shared names.
        servers: Up to 4 of its servers that agents have seen, newest first. A server stays here
            until it has missed three sweeps while another server was swept.
        revision: The revision of the registry at this answer.
        is_closed: Whether the cluster is closed.
        gaps: The number of gaps that an agent reported with the last sweep. A gap is a reason why
            rows may lack their names, such as a missing trigger. The agent's `/healthz` describes
            each gap.
    """

    label: str
    identity: str
    create_time: datetime
    last_report: datetime | None
    last_sweep: datetime | None
    namespaces: tuple[DatabaseNamespace, ...]
    refused: tuple[Sighting, ...]
    replaced: tuple[str, ...]
    position: int
    pending: int
    shared: int
    servers: tuple[Sighting, ...]
    revision: int
    is_closed: bool
    gaps: int


@value
class ChangedRow:
    """A row that got or lost a name.

    Attributes:
        name: The canonical name.
        display_name: The name as the row spells it.
        owner: The owner of the row.
        revision: Its first change in this page.
    """

    name: str
    display_name: str
    owner: str
    revision: int


@value
class DatabaseChanges:
    """A page of the changes of one database.

    Attributes:
        rows: Each row once, oldest first. It can be empty although more pages follow.
        position: The revision after which the next page begins.
        has_more: Whether the feed continues.
    """

    rows: tuple[ChangedRow, ...]
    position: int
    has_more: bool


@value
class DatabaseReset:
    """What a reset has freed, or would free.

    Attributes:
        names: The number of names that became free. A dry run also counts those that only a claim
            has.
        held_back: The number of hold-backs.
        claims: The number of claims that were not settled.
        examples: Up to 5 of the names that became free.
        names_kept: The number of names that only lost the label. They stay taken, because other
            databases have them too.
    """

    names: int = 0
    held_back: int = 0
    claims: int = 0
    examples: tuple[str, ...] = ()
    names_kept: int = 0


def database_from(message: databases_pb2.Database) -> Database:
    """Converts the record of a label."""
    return Database(
        message.label,
        message.identity,
        time_from(message.create_time),
        time_from(message.last_report) if message.HasField("last_report") else None,
        time_from(message.last_sweep) if message.HasField("last_sweep") else None,
        tuple(map(_namespace_from, message.namespaces)),
        tuple(map(_sighting_from, message.refused)),
        tuple(message.replaced),
        message.position,
        message.pending,
        message.shared,
        tuple(map(_sighting_from, message.servers)),
        message.revision,
        message.is_closed,
        message.gaps,
    )


def _sighting_from(message: databases_pb2.Sighting) -> Sighting:
    return Sighting(message.identity, message.description, time_from(message.time))


def _namespace_from(message: databases_pb2.DatabaseNamespace) -> DatabaseNamespace:
    last = None
    if message.HasField("comparison"):
        last = Comparison(**_results(message.comparison), time=time_from(message.comparison.time))
    prefixes = tuple(message.owner_prefixes)
    return DatabaseNamespace(
        message.name, prefixes, last, message.is_awaited, message.has_agent, message.is_in_doubt
    )


def _results(comparison: Comparison | databases_pb2.Comparison) -> dict[str, Any]:
    fields = "namespace", "revision", "rows", "matching", "missing", "differences", "without_row"
    return {field: getattr(comparison, field) for field in fields}


def comparison_message(comparison: Comparison) -> databases_pb2.Comparison:
    """Converts a comparison for a report."""
    return databases_pb2.Comparison(**_results(comparison))


def changes_from(page: databases_pb2.ListDatabaseChangesResponse) -> DatabaseChanges:
    """Converts a page of changes."""
    rows = (ChangedRow(row.name, row.display_name, row.owner, row.revision) for row in page.rows)
    return DatabaseChanges(tuple(rows), page.position, page.has_more)


def with_page(total: DatabaseReset, page: databases_pb2.ResetDatabaseResponse) -> DatabaseReset:
    """Adds a page of a reset to the earlier ones."""
    return DatabaseReset(
        total.names + page.names,
        total.held_back + page.held_back,
        total.claims + page.claims,
        (*total.examples, *page.examples)[:EXAMPLES_MAX],
        total.names_kept + page.names_kept,
    )


@value
class Adoption:
    """What `names.databases.adopt` has done for one row.

    Attributes:
        outcome: "present": the owner holds the name already. "registered": the name was free.
            "adopted": it is registered in spite of `refusal`. "shared": the row is recorded beside
            another holder. "refused": the caller needs the right `override`. "invalid": no registry
            can store the name or the owner. "pending": the name is being changed; try again.
        name: The stored form of the name. Empty if it is invalid.
        other: The name or the reserved word that conflicts with it; may be empty.
        record: The record that conflicts with it. For "present", its own record if that names
            another database, or is pending or reserved.
        refusal: The `Refusal` that a new row would get, in lower case; may be empty.
        detail: The reason in one sentence; may be empty.
        keys: In a dry run: opaque keys. Two names conflict if they have one in common.
        room: In a dry run: how many more names the owner could get before the call. None: any.
    """

    outcome: str
    name: str
    other: str = ""
    record: NameRecord | None = None
    refusal: str = ""
    detail: str = ""
    keys: tuple[str, ...] = ()
    room: int | None = None


_ADOPTIONS = {number: name.lower() for name, number in databases_pb2.AdoptResponse.Outcome.items()}


def adoption_from(message: databases_pb2.AdoptResponse.Adoption) -> Adoption:
    """Converts the answer for one row."""
    refusal = message.refusal
    return Adoption(
        _ADOPTIONS.get(message.outcome, "refused"),
        message.name,
        message.other,
        record_from(message.record) if message.HasField("record") else None,
        known_member(records_pb2.Refusal, refusal, Refusal.OTHER).lower() if refusal else "",
        message.detail,
        tuple(message.keys),
        message.room if message.HasField("room") else None,
    )
