"""Validates the requests that change names or policies, and converts them to commands.

Names are converted to NFC, and the caller's spelling is kept beside them. The policy is applied
later. Nothing is proposed here, so an invalid request changes nothing. A name that a visitor has
typed is an exception: see `malformed`.

Invariants: all returned values are within the limits of the core. Errors name the field, in a
batch as `requests[3].name`. `decoding.check_known` has already refused unknown fields.
"""

from collections.abc import Collection, Sequence
from typing import Any

from msgspec.structs import asdict, replace

from namestore.api.columns import without
from namestore.api.limits import (
    BATCH_REQUESTS_MAX,
    CANDIDATES_MAX,
    CLAIMS_MAX,
    REQUEST_ID_BYTES_MAX,
)
from namestore.api.policies import policy_of
from namestore.api.request_ids import draw_request_id, draw_request_ids
from namestore.api.sizes import check_erasure_size
from namestore.errors import InvalidRequest
from namestore.server.core.commands import (
    PERMANENT,
    Candidate,
    Claim,
    Confirm,
    Erase,
    Mode,
    OtherClaim,
    PutNamespace,
    Register,
    Release,
    Rename,
    Settle,
    Update,
    member_ids,
    subset,
)
from namestore.server.core.keys import namespace_of
from namestore.server.core.values import encode_policy
from namestore.server.rpc.field_checks import (
    OWNER_CHARS_MAX,
    Malformed,
    are_short,
    check_count,
    check_distinct,
    checked_fence,
    checked_label,
    checked_name,
    checked_namespace,
    checked_owner,
    checked_payload,
    checked_request_id,
    identity_of,
    normalized_names,
    request_id_of,
    ttl_ms,
    typed_names,
    written_spellings,
)
from namestore.server.rpc.malformed import in_order
from namestore.server.rpc.responses import RefusedByPolicy, Results
from namestore.v1 import claims_pb2, databases_pb2, namespaces_pb2
from namestore.v1 import registry_pb2 as pb

# The log has its own numbers for the modes.
_MODES = {
    pb.RegisterManyRequest.ALL_OR_NOTHING: Mode.ALL_OR_NOTHING,
    pb.RegisterManyRequest.FIRST: Mode.FIRST,
    pb.RegisterManyRequest.INDEPENDENT: Mode.INDEPENDENT,
}
# The command for the other names of a request, or None if no name is left to try.
Registers = tuple[Register | None, Malformed]


# -- registrations ------------------------------------------------------------------------------


def register_command(request: pb.RegisterRequest) -> Register | RefusedByPolicy:
    """Converts a Register request to a command, or to the refusal of its malformed name.

    Raises:
        InvalidRequest: A field is outside its limits (`InvalidName` for the namespace).
    """
    command, malformed = _register((request,), "")
    return malformed[0] if command is None else command


def register_many_command(request: pb.RegisterManyRequest) -> Registers:
    """Converts a RegisterMany request to a command for the names that are not malformed.

    Any other invalid field fails the whole batch. The caller can remove the request that `field`
    names, and send the others again.

    Raises:
        InvalidRequest: The number of requests or a field is invalid, or two requests exclude each
            other.
    """
    mode = _MODES.get(request.mode)
    if mode is None:
        raise InvalidRequest(
            "mode is missing or unknown; give ALL_OR_NOTHING for all names or none, FIRST for the "
            "first available name, or INDEPENDENT to decide each name by itself",
            field="mode",
        )
    command, malformed = (_register_names if request.names else _register_requests)(request, mode)
    if command is not None and request.database:
        command = replace(command, databases=(checked_label(request.database, "database"),))
    return command, malformed


def adopt_command(
    request: databases_pb2.AdoptRequest, no_override: Collection[int]
) -> tuple[Register | None, dict[int, str]]:
    """Converts an Adopt request to a command. Raises the errors of `register_command`.

    Args:
        request: The request.
        no_override: The positions of the names for which the caller lacks that right.

    Returns:
        The command, or None if no row is valid. Then the problem of each invalid row, by position.
    """
    written, owners = tuple(request.names), tuple(request.owners)
    check_count(len(written), "names")
    if len(owners) != len(written):
        raise InvalidRequest("owners must have one entry for each name", field="owners")
    places, invalid = range(len(written)), {}
    no_override = places if request.without_override else no_override
    names, doubtful = normalized_names(written)
    for place in doubtful | {at for at in places if len(owners[at]) > OWNER_CHARS_MAX}:
        try:
            checked_name(written[place], "name")
            checked_owner(owners[place], "the owner")
        except InvalidRequest as error:
            invalid[place] = error.message
    command = Register(
        tuple(names),
        Mode.INDEPENDENT,
        tuple(member_ids(draw_request_id(), len(names))),
        owners,
        written=written_spellings(names, written),
        databases=(request.database and checked_label(request.database, "database"),),
        adopted=(True,),
        identities=(identity_of(request),),
        may_override=tuple(at not in no_override for at in places) if no_override else (True,),
    )
    valid = without(places, invalid)
    return subset(command, valid) if valid else None, invalid


def _register_requests(request: pb.RegisterManyRequest, mode: Mode) -> Registers:
    """Converts a batch of single requests to a command."""
    for field in ("owner", "payload", "request_id", "override"):
        if getattr(request, field):
            raise InvalidRequest(
                f"{field} of a batch applies only to names; set it in each of the requests",
                field=field,
            )
    check_count(len(request.requests), "requests")
    # In a list, because each loop over the field would create its objects again.
    return _register(list(request.requests), "requests[{}].", mode)


def _register(
    requests: Sequence[pb.RegisterRequest], path: str, mode: Mode = Mode.INDEPENDENT
) -> Registers:
    """Converts one or more requests to a command.

    Args:
        requests: At least one.
        path: Path of a request for error messages, with {} for its position.
        mode: If the names depend on each other, missing request ids derive from the first one.
    """
    written = [request.name for request in requests]
    names, malformed = typed_names(written, path + "name")
    request_ids, ttls_ms = [], []
    for place, request in enumerate(requests):
        request_id = request.request_id
        if not are_short(request.owner, request.payload, request_id):
            at = path.format(place)
            checked_owner(request.owner, at + "owner")
            checked_payload(request.payload, at + "payload")
            checked_request_id(request_id, at + "request_id")
        request_ids.append(request_id)
        has_ttl = request.default_ttl or request.HasField("ttl")
        ttls_ms.append(ttl_ms(request, path.format(place) + "ttl") if has_ttl else PERMANENT)
    if mode is Mode.ALL_OR_NOTHING:
        if malformed:
            return None, malformed
        check_distinct(names, path + "name")
    if mode is not Mode.INDEPENDENT:
        request_ids[0] = request_ids[0] or draw_request_id()
        places = member_ids(request_ids[0], len(names))
        request_ids = [own or derived for own, derived in zip(request_ids, places, strict=True)]
    elif not all(request_ids):
        drawn = draw_request_ids(len(names))
        request_ids = [own or new for own, new in zip(request_ids, drawn, strict=True)]
    payloads = [request.payload for request in requests]
    overrides = [request.override for request in requests]
    command = Register(
        tuple(names),
        mode,
        tuple(request_ids),
        tuple([request.owner for request in requests]),
        tuple(payloads) if any(payloads) else (),
        written_spellings(names, written),
        tuple(ttls_ms) if max(ttls_ms) > PERMANENT else (),
        overrides=tuple(overrides) if any(overrides) else (),
    )
    check_distinct(command.request_ids, path + "request_id")
    return _well_formed(command, malformed), malformed


def _register_names(request: pb.RegisterManyRequest, mode: Mode) -> Registers:
    """Converts a batch of names with a common owner and payload to a command."""
    written = tuple(request.names)
    if request.requests:
        raise InvalidRequest("requests and names are both given; give one of them", field="names")
    check_count(len(written), "names")
    owner = checked_owner(request.owner, "owner")
    payload = checked_payload(request.payload, "payload")
    request_id = request_id_of(request, REQUEST_ID_BYTES_MAX - 2)
    names, malformed = typed_names(written, "names[{}]")
    request_ids = member_ids(request_id, len(names))
    if mode is Mode.ALL_OR_NOTHING:
        if malformed:
            return None, malformed
        check_distinct(names, "names[{}]")
    command = Register(
        tuple(names),
        mode,
        tuple(request_ids),
        (owner,),
        (payload,) if payload else (),
        written_spellings(names, written),
        overrides=(True,) if request.override else (),
    )
    return _well_formed(command, malformed), malformed


def _well_formed(command: Register, malformed: Malformed) -> Register | None:
    """Removes the malformed names. The others keep their request ids. None: no name is left."""
    places = without(range(len(command.names)), malformed)
    return subset(command, places) if places else None


# -- changes ------------------------------------------------------------------------------------


def release_command(request: pb.ReleaseRequest) -> Release:
    """Converts a Release request to a command. Raises the errors of `register_command`."""
    if request.reconciling and request.skip_hold_back:
        raise InvalidRequest(
            "reconciling holds the name back; give it or skip_hold_back, not both",
            field="reconciling",
        )
    return Release(
        **_holding(request, "name"),
        skip_hold_back=request.skip_hold_back,
        reconciling=request.reconciling,
        database=request.database and checked_label(request.database, "database"),
        identity=identity_of(request),
        mod_revision=checked_fence(request, "mod_revision"),
    )


def confirm_command(request: pb.ConfirmRequest) -> Confirm:
    """Converts a Confirm request to a command. Raises the errors of `register_command`."""
    return Confirm(**_holding(request, "name"))


def update_command(request: pb.UpdateRequest) -> Update:
    """Converts an Update request to a command. Absent fields stay unchanged.

    Raises the errors of `register_command`.
    """
    payload = request.payload if request.HasField("payload") else None
    new_owner = request.new_owner if request.HasField("new_owner") else None
    database = request.database if request.HasField("database") else None
    if request.moving_from and request.database in ("", request.moving_from):
        raise InvalidRequest(
            "moving_from needs a database that differs from it; give the one that the row moves to",
            field="moving_from",
        )
    return Update(
        **_holding(request, "name"),
        mod_revision=checked_fence(request, "mod_revision"),
        payload=None if payload is None else checked_payload(payload, "payload"),
        new_owner=None if new_owner is None else checked_owner(new_owner, "new_owner"),
        database=database and checked_label(database, "database"),
        identity=identity_of(request),
        moving_from=request.moving_from and checked_label(request.moving_from, "moving_from"),
    )


def rename_command(request: pb.RenameRequest) -> Rename | RefusedByPolicy:
    """Converts a Rename request to a command. Returns and raises as `register_command` does."""
    holding = _holding(request, "from_name")
    (to_name,), malformed = typed_names([request.to_name], "to_name")
    if malformed:
        return malformed[0]
    return Rename(
        **holding,
        to_name=to_name,
        to_written=request.to_name if request.to_name != to_name else "",
        override=request.override,
        skip_hold_back=request.skip_hold_back,
    )


def erase_command(request: pb.EraseRequest) -> Erase:
    """Converts an Erase request to its last step. Raises the errors of `register_command`."""
    if not request.owner:
        raise InvalidRequest("owner is empty; give the owner to erase", field="owner")
    check_erasure_size(request)
    # This only checks them: they are for the node's search, not for the state machine.
    erased_scopes(request)
    other_owners(request)
    kept(request)
    return Erase(
        (),
        request_id_of(request),
        checked_owner(request.owner, "owner"),
        request.namespace and checked_namespace(request.namespace, "namespace"),
        purge=request.purge,
    )


def other_owners(request: pb.EraseRequest) -> list[str]:
    """Returns the `other_owners` of an Erase request.

    Raises:
        InvalidRequest: One is empty or invalid.
    """
    field = "other_owners"
    if not all(request.other_owners):
        raise InvalidRequest("one of the owners is empty; leave it out", field=field)
    return [checked_owner(owner, field) for owner in request.other_owners]


def kept(request: pb.EraseRequest) -> list[str]:
    """Returns the scopes and owners in the `keep` of an Erase request.

    Raises:
        InvalidRequest: One is invalid, or is also to be erased.
    """
    if not set(request.keep).isdisjoint((request.owner, *request.other_owners)):
        raise InvalidRequest(
            "an owner cannot be both erased and kept. To keep its held posts, give their scope, "
            "such as post:account-17/",
            field="keep",
        )
    if not all(request.keep):
        raise InvalidRequest("one of the entries of keep is empty; leave it out", field="keep")
    return [checked_owner(each, "keep") for each in request.keep]


def erased_scopes(request: pb.EraseRequest) -> tuple[str, ...]:
    """Returns the `scopes` of an Erase request in NFC, each with its slash.

    Raises:
        InvalidRequest: One is no scope in the request's namespace.
    """
    scopes = []
    for written in request.scopes:
        namespace, _, local_part = written.partition(":")
        scope, slash, rest = local_part.partition("/")
        if not scope or not slash or rest:
            raise InvalidRequest(
                "a scope must have its namespace, and end at its first slash, such as post:17/",
                field="scopes",
            )
        if request.namespace not in ("", namespace):
            raise InvalidRequest(
                "a scope is outside the namespace of the erasure; leave one of them out",
                field="scopes",
            )
        scopes.append(checked_name(written, "scopes"))
    return tuple(scopes)


def _holding(request: Any, name_field: str) -> dict[str, Any]:
    """Returns the fields that all changes share; see `OwnerCommand`."""
    return {
        "request_id": request_id_of(request),
        "name": checked_name(getattr(request, name_field), name_field),
        "owner": checked_owner(request.owner, "owner"),
        "create_revision": checked_fence(request, "create_revision"),
    }


def put_command(request: namespaces_pb2.PutNamespaceRequest) -> PutNamespace:
    """Converts a PutNamespace request to a command.

    Raises:
        InvalidRequest: A field is outside its limits, or the policy is invalid.
    """
    return PutNamespace(
        request_id=request_id_of(request),
        namespace=checked_namespace(request.namespace.name, "namespace.name"),
        policy=encode_policy(policy_of(request.namespace.policy)),
        expected_version=request.expected_version if request.HasField("expected_version") else None,
    )


# -- claims -------------------------------------------------------------------------------------


def claim_parts(
    request: claims_pb2.ClaimRequest,
) -> list[claims_pb2.ClaimRequest | claims_pb2.OtherClaim]:
    """Returns the first claim of a request, which is the request itself, and the others."""
    return [request, *request.others]


def claim_command(request: claims_pb2.ClaimRequest) -> Claim | Results:
    """Converts a Claim request to a command. Raises the errors of `register_command`.

    If all candidates of a claim are malformed, it returns the result of each claim instead.
    """
    for field, most in (("others", CLAIMS_MAX - 1), ("follows", BATCH_REQUESTS_MAX)):
        if len(getattr(request, field)) > most:
            raise InvalidRequest(f"{field} must have at most {most} entries", field=field)
    given = claim_parts(request)
    if sum(len(each.names) for each in given) > BATCH_REQUESTS_MAX:
        raise InvalidRequest(
            f"all claims together can have at most {BATCH_REQUESTS_MAX} names", field="names"
        )
    parts: list[OtherClaim] = []
    refused: Malformed = {}
    for place, each in enumerate(given):
        part = _claim_part(each, request.database, f"others[{place - 1}]." if place else "")
        if isinstance(part, RefusedByPolicy):
            refused[place] = part
        else:
            parts.append(part)
    if refused:
        return in_order(len(given), refused)
    first, *others = parts
    if others and len({each.claim_id for each in parts}) < len(parts):
        raise InvalidRequest("each claim needs its own claim_id", field="others")
    return Claim(
        **asdict(first),
        database=checked_label(request.database, "database"),
        follows=tuple(checked_label(claim_id, "follows") for claim_id in request.follows),
        override=request.override,
        skip_hold_back=request.skip_hold_back,
        skip_redirect=request.skip_redirect,
        others=tuple(others),
        identity=identity_of(request),
    )


def _claim_part(
    claim: claims_pb2.ClaimRequest | claims_pb2.OtherClaim, database: str, path: str
) -> OtherClaim | RefusedByPolicy:
    field = f"{path}names"
    if not claim.names and not claim.old_name:
        raise InvalidRequest("a claim needs names, old_name or both", field=field)
    if len(claim.names) > CANDIDATES_MAX:
        raise InvalidRequest(f"{field} must have at most {CANDIDATES_MAX} entries", field=field)
    names, malformed = typed_names(claim.names, field + "[{}]")
    old_name = claim.old_name and checked_name(claim.old_name, f"{path}old_name")
    if len({namespace_of(name) for name in (*names, old_name) if name}) > 1:
        raise InvalidRequest("all names of a claim must be in one namespace", field=field)
    source = claim.from_database and checked_label(claim.from_database, f"{path}from_database")
    if source and (list(names) != [old_name] or source == database):
        raise InvalidRequest(
            "a move needs another database in from_database, and only old_name in names",
            field=f"{path}from_database",
        )
    if malformed and len(malformed) == len(names):
        return malformed[0]
    return OtherClaim(
        checked_label(claim.claim_id, f"{path}claim_id"),
        checked_owner(claim.owner, f"{path}owner"),
        tuple(
            Candidate(name, "" if name == written else written)
            for name, written in without(list(zip(names, claim.names, strict=True)), malformed)
        ),
        old_name,
        from_database=source,
    )


def settle_command(request: claims_pb2.SettleRequest) -> Settle:
    """Converts a Settle request to a command. Raises the errors of `register_command`."""
    count = len(request.committed) + len(request.rolled_back)
    if not 1 <= count <= BATCH_REQUESTS_MAX:
        raise InvalidRequest(
            f"committed and rolled_back must have 1 to {BATCH_REQUESTS_MAX} ids together",
            field="committed",
        )
    items = {checked_label(each, "committed"): True for each in request.committed}
    items |= {checked_label(each, "rolled_back"): False for each in request.rolled_back}
    if len(items) < count:
        raise InvalidRequest("the id of a claim is given twice", field="committed")
    return Settle(
        tuple(items.items()),
        checked_label(request.database, "database"),
        identity=identity_of(request),
    )
