"""Converts the requests about databases to commands, and their records to messages."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TypeVar

from namestore.core.commands import ReplaceDatabase, ReportDatabase, ServerState
from namestore.core.databases import is_awaited
from namestore.core.identities import has_server
from namestore.core.values import Comparison, Database, StateMeta
from namestore.errors import InvalidRequest
from namestore.rpc.request_ids import draw_request_id
from namestore.rpc.requests import (
    check_known,
    checked_label,
    checked_namespace,
    checked_owner,
    checked_request_id,
    checked_revision,
    identity_of,
)
from namestore.rpc.responses import fill_time, timestamp
from namestore.v1 import registry_pb2 as pb

T = TypeVar("T")

_ENTRIES_MAX = 100
_REPORT_BYTES_MAX = 32 * 1024
_REFUSED_SHOWN_MS = 24 * 60 * 60 * 1000
_COUNTS = ("revision", "rows", "matching", "missing", "differences")


def report_command(request: pb.ReportDatabaseRequest) -> ReportDatabase:
    """Converts a report. Raises the errors of `requests.register_command`."""
    if request.ByteSize() > _REPORT_BYTES_MAX:
        raise InvalidRequest(f"a report can have at most {_REPORT_BYTES_MAX} bytes; send several")
    for message in (request, request.server, *request.uses, *request.compared):
        check_known(message)
    return ReportDatabase(
        checked_label(request.database, "database"),
        identity_of(request),
        request.swept,
        tuple(map(_use, _few(request.uses, "uses"))),
        tuple(checked_namespace(each, "forgets") for each in _few(request.forgets, "forgets")),
        tuple(map(_comparison, _few(request.compared, "compared"))),
        _server(request) if request.HasField("server") else None,
        checked_revision(request.position, "position"),
    )


def _few(entries: Sequence[T], field: str) -> Sequence[T]:
    if len(entries) > _ENTRIES_MAX:
        raise InvalidRequest(f"{field} must have at most {_ENTRIES_MAX} entries", field=field)
    return entries


def _use(use: pb.ReportDatabaseRequest.Use) -> tuple[str, tuple[str, ...]]:
    field = "owner_prefixes"
    prefixes = {checked_owner(each, field) for each in _few(use.owner_prefixes, field)}
    return checked_namespace(use.name, "uses"), tuple(sorted(prefixes))


def _comparison(message: pb.Comparison) -> tuple[str, Comparison]:
    counts = {field: checked_revision(getattr(message, field), field) for field in _COUNTS}
    return checked_namespace(message.namespace, "compared"), Comparison(**counts)


def _server(request: pb.ReportDatabaseRequest) -> ServerState:
    server = request.server
    if not has_server(request.identity):
        raise InvalidRequest("with server, identity must be database/server", field="identity")
    return ServerState(
        checked_revision(server.ticket, "ticket"),
        server.timeline,
        server.previous,
        server.address,
        tuple(filter(None, _few(server.hosts, "hosts"))),
        server.interval_ms or ServerState().interval_ms,
    )


def replace_command(request: pb.ReplaceDatabaseRequest) -> ReplaceDatabase:
    """Converts a replacement. Raises the errors of `requests.register_command`."""
    check_known(request)
    if not request.identity:
        raise InvalidRequest("identity is empty; give that of the successor", field="identity")
    return ReplaceDatabase(
        checked_request_id(request.request_id, "request_id") or draw_request_id(),
        checked_label(request.database, "database"),
        identity_of(request),
    )


def database_message(record: Database, meta: StateMeta) -> pb.Database:
    """Converts the record of a label."""
    closure = meta.closure.revision if meta.closure else 0
    message = pb.Database(
        label=record.label,
        identity=record.holder.identity,
        since_revision=record.since_revision,
        create_time=timestamp(record.create_time_ms),
        last_report=timestamp(record.report_ms) if record.report_ms else None,
        last_sweep=timestamp(record.sweep_ms) if record.sweep_ms else None,
        replaced=record.replaced,
        position=record.position,
        revision=meta.revision,
        is_closed=bool(closure),
    )
    for copy in record.refused:
        if meta.time_ms - copy.time_ms < _REFUSED_SHOWN_MS:
            address, _ = copy.server.arrived_with or ("", 0)
            time = timestamp(copy.time_ms)
            message.refused.add(identity=copy.server.identity, address=address, time=time)
    for use in record.uses:
        added = message.namespaces.add(
            name=use.namespace,
            has_agent=use.has_agent,
            owner_prefixes=use.owner_prefixes,
            is_awaited=is_awaited(use, closure),
        )
        if use.comparison is not None:
            counts = {field: getattr(use.comparison, field) for field in _COUNTS}
            added.comparison.CopyFrom(pb.Comparison(namespace=use.namespace, **counts))
            fill_time(added.comparison.time, use.comparison.time_ms)
    return message
