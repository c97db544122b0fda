"""Removes from an answer what its caller may not see.

A caller may register user:alice without the right to read it. If the name is taken, the refusal
must not show its owner or its payload.

Invariants: of a record that a caller may not read, only the name leaves the node. Names outside the
caller's rights do not leave it.
"""

from collections.abc import Callable
from functools import partial
from typing import Any

from namestore.server.access.rights import Caller
from namestore.v1 import claims_pb2, databases_pb2, namespaces_pb2, records_pb2, session_pb2
from namestore.v1 import registry_pb2 as pb

_ABOUT_POLICIES = (
    namespaces_pb2.PutNamespaceResponse,
    namespaces_pb2.GetNamespaceResponse,
    namespaces_pb2.ListNamespacesResponse,
)


def redact(caller: Caller, answer: Any) -> None:
    """Removes what the caller may not read from the records in an answer.

    These are the records that a look-up finds, and those that conflict with a register or a
    rename. A history loses the other names of its renames, and a list the claims of others.
    """
    _redact_list(caller, answer)
    if isinstance(answer, _ABOUT_POLICIES):
        _redact_policies(caller, answer)
        return
    if caller.rights.reads_all:
        return
    if isinstance(answer, databases_pb2.AdoptResponse):
        _redact_adoptions(caller, answer)
        return
    if isinstance(answer, claims_pb2.ClaimResponse):
        for other in answer.others:
            redact(caller, other)
        # A claim can take a record that another caller has written, and whose row is gone.
        record = answer.record
        if record.payload and not caller.rights.allow(("read", "change"), record.name):
            record.ClearField("payload")
    for holding in getattr(answer, "holdings", ()):
        for field in ("renamed_from", "renamed_to"):
            if not caller.rights.allow(("read",), getattr(holding, field)):
                holding.ClearField(field)
    for result in getattr(answer, "results", (answer,)):
        if isinstance(result, pb.LookupResponse) or getattr(result, "refusal", False):
            for field in ("record", "redirect"):
                _redact_record(caller, result, field)
            _redact_conflicting_name(caller, result)


def _redact_list(caller: Caller, answer: Any) -> None:
    covers = caller.reach.covers
    match answer:
        case claims_pb2.ListClaimsResponse():
            keep_allowed(answer.claims, lambda each: covers(each.name, each.old_name))
        case databases_pb2.ListDatabaseChangesResponse():
            keep_allowed(answer.rows, lambda each: covers(each.name, ""))
        case databases_pb2.ListDatabasesResponse():
            keep_allowed(answer.databases, lambda each: caller.sees_database(each.label))
        case pb.EraseResponse():
            keep_allowed(answer.still_held_examples, partial(caller.rights.allow, ("read", "list")))
            keep_allowed(answer.held_scopes, partial(caller.rights.allow, ("read", "list")))
            keep_allowed(answer.unsearched_scopes, partial(caller.rights.allow, ("read", "list")))
            keep_allowed(answer.past_kept_examples, partial(caller.rights.allow, ("read",)))
        case pb.ListResponse():
            # An end user may list its own names without these rights. If such a name is shared,
            # its record has the ids of other users, which a look-up would not show either.
            for record in answer.records:
                if record.shared_with and not caller.rights.allow(("read", "list"), record.name):
                    record.ClearField("shared_with")


def _redact_adoptions(caller: Caller, answer: databases_pb2.AdoptResponse) -> None:
    """Removes the conflicting names that the caller may neither read nor list."""
    for result in answer.results:
        other = result.record.name or result.other
        if result.refusal != records_pb2.RESERVED_WORD and not caller.rights.allow(
            ("read", "list"), other
        ):
            result.ClearField("record")
            result.ClearField("other")


def _redact_policies(caller: Caller, answer: Any) -> None:
    """Removes the existing names that the caller may not list. Their number stays."""
    rights = caller.rights
    for space in answer.namespaces if hasattr(answer, "namespaces") else (answer.namespace,):
        if not rights.allow(("list",), f"{space.name}:"):
            space.ClearField("pending_through")
    conflicts = getattr(answer, "conflicts", [])
    for place, each in reversed(list(enumerate(conflicts))):
        if rights.beyond(("list",), filter(None, (each.name, each.other))):
            del conflicts[place]


def redact_answers(caller: Caller, response: session_pb2.SessionResponse) -> None:
    """Applies `redact` to each answer in a message of a session."""
    if not caller.rights.reads_all:
        for answer in response.answers:
            redact(caller, getattr(answer, answer.WhichOneof("answer") or ""))


def _redact_record(caller: Caller, result: Any, field: str) -> None:
    if field not in result.DESCRIPTOR.fields_by_name or not result.HasField(field):
        return
    record, rights = getattr(result, field), caller.rights
    name, pending = record.name, record.pending
    if rights.allow(("read",), name):
        return
    result.ClearField(field)
    if field == "record" and rights.allow(("check", "register", "change"), name):
        result.record.name = name
        # The application needs to know whether settling its claims could free the name.
        result.record.pending = pending and "claim" in rights.granted


def _redact_conflicting_name(caller: Caller, result: Any) -> None:
    """Removes the name that prevents a register. It may be in another namespace."""
    name = getattr(result, "conflicts_with", "")
    is_word = getattr(result, "refusal", None) == records_pb2.RESERVED_WORD
    verbs = "read", "check", "register", "change"
    if name and not is_word and not caller.rights.allow(verbs, name):
        result.ClearField("conflicts_with")


def without_others(caller: Caller, event: pb.Event | None) -> pb.Event | None:
    """Removes the other name of a rename from an event if it is outside the caller's rights."""
    if event is None:
        return None
    hidden = [
        place
        for place, each in enumerate((event, *event.more))
        if each.other_name and not caller.rights.allow(("watch",), each.other_name)
    ]
    if hidden:
        own = pb.Event()  # the message itself is shared by all watchers
        own.CopyFrom(event)
        for place in hidden:
            (own if place == 0 else own.more[place - 1]).ClearField("other_name")
        event = own
    return event


def keep_allowed(items: Any, is_allowed: Callable[[Any], bool]) -> None:
    """Removes the entries of a repeated field that are not allowed."""
    kept = list(filter(is_allowed, items))
    del items[:]
    items.extend(kept)
