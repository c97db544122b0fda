"""Applies a caller's rights to each of its calls.

`GuardedNode` has the calls of `Node`. With `[callers]`, everything that accepts calls from a
network uses it: unary calls, streams, and each call of a session. It checks a request by `rules`,
passes the rights that depend on the state to the node as a `Sender`, and gives the answer to
`redaction`.
"""

from collections.abc import AsyncGenerator, Awaitable, Callable, Collection, Sequence
from contextlib import aclosing
from copy import deepcopy
from functools import partial
from hashlib import blake2b
from math import ceil
from typing import Any

from msgspec.structs import replace

from namestore.api.errors import call_error
from namestore.api.limits import BATCH_REQUESTS_MAX, REQUEST_ID_BYTES_MAX, SLUGS_MAX
from namestore.api.methods import METHODS
from namestore.api.names import shown
from namestore.errors import InvalidName, InvalidRequest, NamestoreError, PermissionDenied
from namestore.server.access.redaction import keep_allowed, redact, redact_answers, without_others
from namestore.server.access.rights import Caller
from namestore.server.access.rules import (
    CLAIM,
    COMPARE,
    LIST_OWN,
    OPERATE,
    OVERRIDE_NAMES,
    REGISTER_VERBS,
    RULES,
    RequiredRights,
    database_prefix,
)
from namestore.server.core.commands import Register, register, requested_names
from namestore.server.logs import get_logger
from namestore.server.rpc.field_checks import checked_name, checked_prefix
from namestore.server.rpc.read_requests import list_page
from namestore.server.rpc.session_requests import freshness_fields
from namestore.server.rpc.write_requests import claim_parts
from namestore.server.service import slugs
from namestore.server.service.node import Node
from namestore.server.service.pacing import normalizing
from namestore.server.service.sender import CALLS_WITH_SENDER, Sender, sent_by
from namestore.v1 import namespaces_pb2, session_pb2
from namestore.v1 import registry_pb2 as pb

# Operators can filter the log of callers by this name.
_log = get_logger("namestore.server.access.rights")

# The candidates for one slug count as one write. Longer lists cost more, since refusals are stored.
_CANDIDATES_PER_WRITE = SLUGS_MAX
_STREAMS = {method.call for method in METHODS.values() if method.streams}
_WRITES = {method.call for method in METHODS.values() if method.records_caller}
_WITH_REPAIR = {
    method.call
    for method in METHODS.values()
    if "repair" in method.request_type.DESCRIPTOR.fields_by_name
}


async def _keeps_its_rights(is_endless: bool) -> None:
    """The default of `check_caller`."""


class GuardedNode:
    """The calls of a `Node` for one caller, each checked first.

    Args:
        node: Answers the calls that are allowed.
        caller: The caller.
        note_refusal: Called with the name of the caller, and with what it may not do.
        check_caller: For streams. Raises `Unauthenticated` once the caller's rights have changed,
            or its token has expired. Receives False if the stream may outlive the token.
        count_writes: Called with the number of names that the caller is about to register or
            change. Raises `Overloaded` if there are too many.
    """

    def __init__(
        self,
        node: Node,
        caller: Caller,
        note_refusal: Callable[[str, str], None] = lambda caller, reason: None,
        check_caller: Callable[[bool], Awaitable[None]] = _keeps_its_rights,
        count_writes: Callable[[int], None] = lambda names: None,
    ) -> None:
        self.check_caller = check_caller
        self.caller_name, self.account = caller.name, caller.account
        self._caller = caller
        self.rights = caller.rights
        self._node = node
        self._note_refusal = note_refusal
        self._count_writes = count_writes

    def __getattr__(self, call: str) -> Callable[..., Any]:
        """Returns the call of `Node` with that name, with its check."""
        if call not in RULES:
            raise AttributeError(f"no access rule exists for {call}")
        return partial(self._stream if call in _STREAMS else self._answer, call)

    def check_verb(self, call: str) -> None:
        """Raises `PermissionDenied` if the caller may make this call for no name at all."""
        rule = RULES[call]
        if rule.verbs and self.rights.granted.keys().isdisjoint(rule.verbs):
            raise self._lacks(rule, "")

    async def register_slug(
        self, request: pb.RegisterSlugRequest, timeout: float
    ) -> pb.RegisterSlugResponse:
        """See `slugs`. It needs no rule, because it only makes other calls of this class."""
        return await slugs.register_slug(self, request, timeout)

    async def suggest(self, request: pb.SuggestRequest, timeout: float) -> pb.SuggestResponse:
        """See `slugs`. It needs no rule, because it only calls `check` of this class."""
        return await slugs.suggest(self, request, timeout)

    async def stored_prefixes(self, prefix: str, timeout: float) -> Sequence[str]:
        """See `Node`. For the console's feed: returns only the forms that the caller may watch."""
        self.check_verb("watch")
        stored = await self._node.stored_prefixes(prefix, timeout)
        return [each for each in stored if self.rights.allow(("watch",), each)]

    async def register_columns(
        self, ids: Sequence[int], command: Register, timeout: float
    ) -> session_pb2.SessionResponse:
        """See `Node`. Registers that are not allowed are refused individually."""
        command = sent_by(command, self._caller.name)
        refused = await self._refused(RULES["register"], command.names, timeout)
        if self._caller.owner is not None:
            for place, row in enumerate(requested_names(command)):
                if row.owner != self._caller.owner:
                    refused[place] = self._not_for(row.owner)
            own_ids = (_own_id(self._caller.owner, each) for each in command.request_ids)
            command = replace(command, request_ids=tuple(own_ids))
        self._count_writes(len(ids) - len(refused))
        _log.debug("caller.writes", caller=self._caller.name, call="register", names=command.names)
        if not refused:
            response = await self._node.register_columns(ids, command, timeout)
            redact_answers(self._caller, response)
            return response

        async def register_rest(kept: Sequence[int]) -> session_pb2.SessionResponse:
            wanted = list(requested_names(command))
            rest = register([wanted[place] for place in kept])
            return await self._node.register_columns([ids[place] for place in kept], rest, timeout)

        return await self._partly(ids, refused, register_rest)

    async def lookup_columns(
        self, lookups: session_pb2.SessionRequest.Lookups, names: Sequence[str], timeout: float
    ) -> session_pb2.SessionResponse:
        """See `Node`. Look-ups that are not allowed are refused individually."""
        if not await self._beyond(RULES["history"], names, timeout):
            response = await self._node.lookup_columns(lookups, names, timeout)
            redact_answers(self._caller, response)
            return response
        refused = await self._refused(RULES["lookup"], names, timeout)

        async def look_up_rest(kept: Sequence[int]) -> session_pb2.SessionResponse:
            wanted = [names[place] for place in kept]
            request = pb.LookupManyRequest(names=wanted, **freshness_fields(lookups))
            sender = self._sender("lookup_many", request, no_override=())
            found = await self._node.lookup_many(request, timeout, sender=sender)
            response = session_pb2.SessionResponse()
            for place, result in zip(kept, found.results, strict=True):
                response.answers.add(id=lookups.ids[place], lookup=result)
            return response

        return await self._partly(lookups.ids, refused, look_up_rest)

    async def _partly(
        self,
        ids: Sequence[int],
        refused: dict[int, NamestoreError],
        serve: Callable[[Sequence[int]], Awaitable[session_pb2.SessionResponse]],
    ) -> session_pb2.SessionResponse:
        """Serves the calls of a column that are not refused. `serve` receives their places."""
        response = session_pb2.SessionResponse()
        kept = [place for place in range(len(ids)) if place not in refused]
        if kept:
            try:
                response = await serve(kept)
            except NamestoreError as failure:
                refused = {**refused, **dict.fromkeys(kept, failure)}
        redact_answers(self._caller, response)
        for place, error in refused.items():
            response.answers.add(id=ids[place], error=call_error(error))
        return response

    # -- decisions --------------------------------------------------------------------------------

    async def _answer(self, call: str, request: Any, timeout: float) -> Any:
        await self._check(call, request, timeout)
        if call == "list_databases" and not self._caller.sees_database(request.database):
            raise self._lacks(CLAIM, database_prefix(request)[0])
        if self._caller.owner is not None and call in _WRITES:
            request = _with_own_ids(self._caller.owner, request)
        if call == "report_database":  # two programs of one database may have different rights
            keep_allowed(request.uses, lambda use: self._may_register_in(use.name))
        answer_to = getattr(self._node, call)
        if call in CALLS_WITH_SENDER:
            no_override: Collection[int] = ()
            if call == "adopt":  # it uses the right `override` where the caller has it
                no_override = set(await self._beyond(OVERRIDE_NAMES, request.names, timeout))
            sender = self._sender(call, request, no_override)
            # Without the right, a repair is an ordinary write, which only an open cluster accepts.
            # Release and Update keep the flag, because it also lets them change a row's name.
            if call in _WITH_REPAIR and call not in ("release", "update"):
                request.repair = sender.may_repair
            answer_to = partial(answer_to, sender=sender)
        result = "unknown"
        try:
            answer = await answer_to(request, timeout)
            if RULES[call].is_logged:
                result = "done" if getattr(answer, "accepted", True) else "refused"
        except NamestoreError as error:
            result = type(error).__name__
            if isinstance(error, PermissionDenied):
                self._note_refusal(self._caller.name, error.message)
            raise
        finally:
            if RULES[call].is_logged:
                self._log_operation("caller.operated", call, request, result=result)
        redact(self._caller, answer)
        if self._lists_own(call, request):
            await self._redact_position(request, answer, timeout)
        return answer

    def _sender(self, call: str, request: Any, no_override: Collection[int]) -> Sender:
        """Returns what the node must know about the caller of a request."""
        listing = LIST_OWN if self._lists_own(call, request) else RULES["list"]
        return Sender(
            name=self._caller.name,
            account=self.account,
            reach=self._caller.reach,
            may_repair=call in _WITH_REPAIR and request.repair and self._may_repair(call, request),
            no_override=no_override,
            may_list=partial(self.rights.allow, listing.verbs),
            may_read=partial(self.rights.allow, ("read",)),
        )

    async def _stream(self, call: str, request: Any, timeout: float) -> AsyncGenerator[Any]:
        await self._check(call, request, timeout)
        async with aclosing(getattr(self._node, call)(request, timeout)) as messages:
            async for message in messages:
                await self.check_caller(call == "watch")
                if call == "watch":
                    message = without_others(self._caller, message)
                yield message

    async def _check(self, call: str, request: Any, timeout: float) -> None:
        """Raises `AccessDenied` unless the caller may make this request."""
        rule, caller = LIST_OWN if self._lists_own(call, request) else RULES[call], self._caller
        if call == "adopt" and request.dry_run:
            rule = COMPARE
        names = rule.names(request)
        # Before any work is done for them.
        if max(len(names), len(getattr(request, "others", ()))) > BATCH_REQUESTS_MAX:
            raise InvalidRequest(f"a call can have at most {BATCH_REQUESTS_MAX} names")
        if caller.owner is not None:
            if rule.spans_owners or any(
                other.spans_owners and other.names(request) for other in rule.also
            ):
                raise self._denied(f"may not act for other owners, as the call {call} does")
            for owner in rule.owners(request):
                if owner != caller.owner:
                    raise self._not_for(owner)
        for place in await self._beyond(rule, names, timeout):
            raise self._lacks(rule, names[place])
        for other in rule.also:
            for error in (await self._refused(other, other.names(request), timeout)).values():
                raise error
        if call == "put_namespace" and not caller.rights.allow(rule.verbs, ""):
            # The present policy may exclude names of namespaces that this caller has no right for.
            asked = namespaces_pb2.GetNamespaceRequest(name=request.namespace.name)
            present = (await self._node.get_namespace(asked, timeout)).namespace
            if present.policy.exclusion_group or present.pending_policy.exclusion_group:
                raise self._lacks(rule, "")
        if call in _WRITES:
            self._count_writes(_writes_in(call, request, len(names)))
        if rule.is_logged:
            self._log_operation("caller.operates", call, request)
        elif call in _WRITES:
            _log.debug("caller.writes", caller=caller.name, call=call, names=list(names))

    def _may_repair(self, call: str, request: Any) -> bool:
        """A database may record its own rows in a closed cluster. The fence keeps copies out."""
        if self.rights.allow(OPERATE.verbs, ""):
            return True
        if call not in ("adopt", "update") or not request.identity:
            return False
        return not self.rights.beyond(("list",), RULES[call].names(request))

    def _may_register_in(self, namespace: str) -> bool:
        """Whether the caller may register all or some names of a namespace."""
        prefix = f"{namespace}:"
        return self.rights.allow(REGISTER_VERBS, prefix) or prefix in self.rights.divided(
            REGISTER_VERBS
        )

    def _lists_own(self, call: str, request: Any) -> bool:
        return call == "list" and request.HasField("owner") and request.owner == self._caller.owner

    def _log_operation(self, event: str, call: str, request: Any, **more: str) -> None:
        """Logs an administrative call, with the namespace or node that it concerns."""
        target: dict[str, object] = {}
        if call == "put_namespace":
            target = {"namespace": shown(request.namespace.name), "dry_run": request.dry_run}
        elif call == "erase":  # the log must not keep the owner
            target = {"request_id": request.request_id[:REQUEST_ID_BYTES_MAX].hex()}
        elif call in ("replace_database", "reset_database"):
            target = {"database": shown(request.database)}
        elif node_id := getattr(getattr(request, "member", request), "node_id", ""):
            target = {"member": shown(node_id)}
        _log.info(event, caller=self._caller.name, call=call, **target, **more)

    async def _refused(
        self, rule: RequiredRights, names: Sequence[str], timeout: float
    ) -> dict[int, NamestoreError]:
        """Returns the places of the names that the rule does not allow, each with its error."""
        places = await self._beyond(rule, names, timeout)
        return {place: self._lacks(rule, names[place]) for place in places}

    async def _beyond(
        self, rule: RequiredRights, names: Sequence[str], timeout: float
    ) -> list[int]:
        """Returns the places of the names that the rule does not allow."""
        rights = self._caller.rights
        if not rule.verbs or not names or rights.allow(rule.verbs, ""):
            return []
        # A policy can change the spelling of a local part, but not of its namespace. That is
        # expensive, so it is done only for the names whose local part decides.
        if rule.are_names and (divided := rights.divided(rule.verbs)):
            places = [place for place, name in enumerate(names) if name.startswith(divided)]
            if places:
                written = [names[place] for place in places]
                plain = await normalizing(written, list, map(_plain, written))
                is_write = rule.verbs[0] in ("register", "change", "override")
                stored = await self._node.stored_names(
                    plain, timeout, self._caller.name, is_write=is_write
                )
                spelled = dict(zip(places, stored, strict=True))
                names = [spelled.get(place, name) for place, name in enumerate(names)]
        elif rule.is_folded and names[0].startswith(rights.divided(rule.verbs)):
            stored = await self._node.stored_prefixes(names[0], timeout)
            return [] if any(rights.allow(rule.verbs, each) for each in stored) else [0]
        return rights.beyond(rule.verbs, names)

    def _lacks(self, rule: RequiredRights, name: str) -> PermissionDenied:
        scope = f" for {shown(name)}" if name else ""
        return self._denied(f"lacks the right {rule.verbs[0]}{scope}")

    def _not_for(self, owner: str) -> PermissionDenied:
        return self._denied(f"may not act for the owner {shown(owner)}")

    def _denied(self, what: str) -> PermissionDenied:
        self._note_refusal(self._caller.name, what)
        return PermissionDenied(f"{self._caller.name} {what}")

    # -- redaction --------------------------------------------------------------------------------

    async def _redact_position(
        self, request: pb.ListRequest, page: pb.ListResponse, timeout: float
    ) -> None:
        """Continues a list of own names after one of them: a token contains the name before it."""
        if not page.next_page_token:
            return
        stored = await self._node.stored_prefixes(checked_prefix(request.prefix), timeout)
        if self.rights.beyond(("list",), stored):
            if not page.records:
                raise self._denied(
                    "lacks the right list, which it needs in a large namespace unless the policy "
                    "has index_owners"
                )
            page.next_page_token = list_page(request).token_after(page.records[-1].name)


def _with_own_ids(owner: str, request: Any) -> Any:
    """Returns a copy of a request, in which `_own_id` has replaced each request id."""
    request = deepcopy(request)
    for each in (request, *getattr(request, "requests", ())):
        if request_id := getattr(each, "request_id", b""):
            # The node appends the place of each name to the id of a batch.
            place = b"\0\0" if isinstance(each, pb.RegisterManyRequest) else b""
            each.request_id = _own_id(owner, request_id + place).removesuffix(place)
    return request


def _own_id(owner: str, request_id: bytes) -> bytes:
    """Returns a request id that callers who are bound to other owners cannot produce.

    It keeps the last two bytes, which are the place of a name in its batch.
    """
    if len(request_id) > REQUEST_ID_BYTES_MAX:
        return request_id  # the node refuses it
    key = blake2b(owner.encode(errors="surrogatepass")).digest()
    return blake2b(request_id[:-2], digest_size=16, key=key).digest() + request_id[-2:]


def _writes_in(call: str, request: Any, names: int) -> int:
    """Returns how much a request with this many names counts against the caller's rate limit."""
    if call == "claim":  # a claim may only give up a name
        counts = (len(each.names) or 1 for each in claim_parts(request))
        return sum(ceil(count / _CANDIDATES_PER_WRITE) for count in counts)
    if getattr(request, "mode", None) == pb.RegisterManyRequest.FIRST:
        return max(1, ceil(names / _CANDIDATES_PER_WRITE))
    return 1 if call == "rename" else names


def _plain(name: str) -> str:
    """Returns a name in NFC. An invalid name is unchanged: the node refuses it with the reason."""
    try:
        return checked_name(name, "name")
    except InvalidName:
        return name
