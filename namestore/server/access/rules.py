"""The rights that each call needs: the table `RULES`, which `guard` applies.

Invariant: a call without a rule is refused.
"""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from typing import Any

from namestore.server.rpc.field_checks import checked_prefix
from namestore.server.rpc.write_requests import claim_parts
from namestore.v1 import databases_pb2, namespaces_pb2
from namestore.v1 import registry_pb2 as pb


def _no_owners(request: Any) -> Sequence[str]:
    del request
    return ()


def _everything(request: Any) -> Sequence[str]:
    del request
    return ("",)


def _name(request: Any) -> Sequence[str]:
    return (request.name,)


def _prefix(request: Any) -> Sequence[str]:
    """Returns the `prefix` of a request, which includes the namespace, as in `user:al`.

    Do not use it for a request that has the namespace in another field. Join the two instead:
    otherwise the caller could choose by `prefix` which namespace's rights apply.
    """
    return (checked_prefix(request.prefix),)


def _batch_names(request: pb.RegisterManyRequest) -> Sequence[str]:
    return [*request.names, *(each.name for each in request.requests)]


def _batch_owners(request: pb.RegisterManyRequest) -> Sequence[str]:
    own = (request.owner,) if request.names else ()
    return [*own, *(each.owner for each in request.requests)]


def _owner(request: Any) -> Sequence[str]:
    return (request.owner,)


def _owner_if_given(request: pb.CheckRequest) -> Sequence[str]:
    return (request.owner,) if request.owner else ()


def _update_owners(request: pb.UpdateRequest) -> Sequence[str]:
    return (request.owner, *((request.new_owner,) if request.HasField("new_owner") else ()))


def _reconciled_hand_over(request: pb.UpdateRequest) -> Sequence[str]:
    is_both = request.HasField("new_owner") and request.HasField("database")
    return (request.name,) if is_both else ()


def database_prefix(request: Any) -> Sequence[str]:
    """Returns the database of a request in the form of a prefix, as in the right `claim:eu:`."""
    return (f"{request.database}:" if request.database else "",)


def _databases(field: str) -> Callable[[Any], Sequence[str]]:
    """Returns a function like `database_prefix`, for a field that needs no right if it is empty."""
    return lambda request: [f"{each}:" for each in (getattr(request, field),) if each]


def _of_claims(names: Callable[[Any], Iterable[str]]) -> Callable[[Any], Sequence[str]]:
    """Returns a function that collects something from all claims of a request."""
    return lambda request: [name for claim in claim_parts(request) for name in names(claim)]


def _namespace(request: Any) -> Sequence[str]:
    return (f"{request.namespace}:" if request.namespace else "",)


def _vouched_namespaces(request: databases_pb2.ReportDatabaseRequest) -> Sequence[str]:
    namespaces = [*request.forgets, *(each.namespace for each in request.compared)]
    return [f"{each}:" for each in namespaces]


def _overridden_in_batch(request: pb.RegisterManyRequest) -> Sequence[str]:
    own = request.names if request.override else ()
    return [*own, *(each.name for each in request.requests if each.override)]


def _policy_scope(request: namespaces_pb2.PutNamespaceRequest) -> Sequence[str]:
    """Returns the names that a policy affects. An exclusion group includes other namespaces."""
    space = request.namespace
    return ("" if space.policy.exclusion_group else f"{space.name}:",)


@dataclass(frozen=True, slots=True)
class RequiredRights:
    """The rights that a call needs.

    Attributes:
        verbs: The caller needs one of them, for every name. Empty: every known caller may call.
        names: Returns the names in a request as written, or the prefixes that it concerns.
        are_names: True for names, which a policy may spell differently, and False for prefixes.
        is_folded: True if `names` returns one prefix, which a policy folds like a name.
        owners: Returns the owners on whose behalf the request acts.
        spans_owners: True if it can act for any owner, so that a caller bound to one is refused.
        is_logged: True if operators want to know who made the call, and its result.
        also: Further rules that must allow the call.
    """

    verbs: tuple[str, ...] = ()
    names: Callable[[Any], Sequence[str]] = _everything
    are_names: bool = False
    is_folded: bool = False
    owners: Callable[[Any], Sequence[str]] = _no_owners
    spans_owners: bool = False
    is_logged: bool = False
    also: tuple[RequiredRights, ...] = ()


def _exception(flag: str, field: str) -> RequiredRights:
    """Returns the rule for a flag that makes an exception for the name in a field."""

    def names(request: Any) -> Sequence[str]:
        return (getattr(request, field),) if getattr(request, flag) else ()

    return RequiredRights(("override",), names, are_names=True)


# The hold-backs of the flag `reconciling` are exempt from limits.
_RECONCILING = RequiredRights(
    ("list",),
    lambda request: _name(request) if request.reconciling else (),
    are_names=True,
    spans_owners=True,
)
REGISTER_VERBS = ("register",)
_LOOK_UP_VERBS = ("read", "check")
_CHANGE = RequiredRights(("change",), _name, are_names=True, owners=_owner)
_OVERRIDE_BATCH = RequiredRights(("override",), _overridden_in_batch, are_names=True)
# A database has the claims of all owners, and `follows` can name any of them. The names of open
# claims are not in the request: `Rights.reach` restricts them.
CLAIM = RequiredRights(("claim",), database_prefix, spans_owners=True)
# Reconciling takes the database of a record for the place of its row.
_SET_DATABASE = RequiredRights(("claim",), _databases("database"), spans_owners=True)
_SET_MOVE = RequiredRights(("claim",), _databases("moving_from"), spans_owners=True)
# It closes the name, as the flag `reconciling` does.
_HAND_OVER = RequiredRights(("list",), _reconciled_hand_over, are_names=True, spans_owners=True)
_MOVE = RequiredRights(("claim",), _of_claims(_databases("from_database")))
_CANDIDATES = _of_claims(lambda claim: claim.names)
_GIVE_UP = RequiredRights(
    ("change",), _of_claims(lambda each: filter(None, [each.old_name])), are_names=True
)
OVERRIDE_NAMES = RequiredRights(
    ("override",), lambda request: request.names if request.override else (), are_names=True
)
_OVERRIDE_CANDIDATES = RequiredRights(
    ("override",), lambda request: _CANDIDATES(request) if request.override else (), are_names=True
)
_SKIP_HOLD_BACK = RequiredRights(
    ("override",),
    lambda request: _GIVE_UP.names(request) if request.skip_hold_back else (),
    are_names=True,
)
# For a caller that is bound to an owner, and lists only the names of that owner.
LIST_OWN = RequiredRights(("list", "read", "register", "change"), _prefix, is_folded=True)
# The sweep of an application adopts for its own database, which the fence checks.
_ADOPT_FOR_ANY = RequiredRights(
    ("list",), lambda request: () if request.identity else request.names, are_names=True
)
# A dry run of Adopt only compares.
COMPARE = RequiredRights(
    ("read",),
    lambda request: request.names,
    are_names=True,
    spans_owners=True,
    also=(RequiredRights(("list",), lambda request: request.names, are_names=True),),
)
# Each of these can let a closed cluster open without the rows of a namespace.
_VOUCH = RequiredRights(("list",), _vouched_namespaces)
OPERATE = RequiredRights(("operate",), is_logged=True)
# A purge makes every node rewrite all its files.
_PURGE = RequiredRights(("operate",), lambda request: ("",) if request.purge else ())
# The names in a scope can have any owner.
_SCOPES = RequiredRights(names=lambda request: request.scopes, spans_owners=True)
# An end user who erases itself cannot vouch for the application's rows.
_ROW_IS_GONE = RequiredRights(
    names=lambda request: ("",) if request.row_is_gone else (), spans_owners=True
)

# By the name of the call in `Node`. The calls of a `Session` have the rules of the unary calls.
RULES = {
    "register": RequiredRights(
        REGISTER_VERBS, _name, are_names=True, owners=_owner, also=(_exception("override", "name"),)
    ),
    "register_many": RequiredRights(
        REGISTER_VERBS,
        _batch_names,
        are_names=True,
        owners=_batch_owners,
        also=(_OVERRIDE_BATCH, _SET_DATABASE),
    ),
    "adopt": RequiredRights(
        REGISTER_VERBS,
        lambda request: request.names,
        are_names=True,
        spans_owners=True,
        also=(_SET_DATABASE, _ADOPT_FOR_ANY),
    ),
    "check": RequiredRights(
        ("check", "read", "register"),
        lambda request: request.names,
        are_names=True,
        owners=_owner_if_given,
        also=(OVERRIDE_NAMES,),
    ),
    "lookup": RequiredRights(_LOOK_UP_VERBS, _name, are_names=True),
    "lookup_many": RequiredRights(_LOOK_UP_VERBS, lambda request: request.names, are_names=True),
    "release": RequiredRights(
        ("change",),
        _name,
        are_names=True,
        owners=_owner,
        also=(_exception("skip_hold_back", "name"), _RECONCILING, _SET_DATABASE),
    ),
    "update": RequiredRights(
        ("change",),
        _name,
        are_names=True,
        owners=_update_owners,
        also=(_SET_DATABASE, _SET_MOVE, _HAND_OVER),
    ),
    "confirm": _CHANGE,
    "rename": RequiredRights(
        ("change",),
        lambda request: (request.from_name, request.to_name),
        are_names=True,
        owners=_owner,
        also=(_exception("override", "to_name"), _exception("skip_hold_back", "from_name")),
    ),
    "claim": RequiredRights(
        REGISTER_VERBS,
        _CANDIDATES,
        are_names=True,
        spans_owners=True,
        also=(CLAIM, _MOVE, _GIVE_UP, _OVERRIDE_CANDIDATES, _SKIP_HOLD_BACK),
    ),
    "settle": RequiredRights(("claim",), database_prefix, spans_owners=True),
    "list_claims": CLAIM,
    "report_database": RequiredRights(
        ("claim",), database_prefix, spans_owners=True, also=(_VOUCH,)
    ),
    "list_databases": RequiredRights(spans_owners=True),  # see `Caller.sees_database`
    "list_database_changes": CLAIM,
    "replace_database": OPERATE,
    "reset_database": OPERATE,
    "erase": RequiredRights(
        ("erase",),
        _namespace,
        owners=lambda request: (request.owner, *request.other_owners),
        is_logged=True,
        also=(_PURGE, _SCOPES, _ROW_IS_GONE),
    ),
    "list": RequiredRights(("list",), _prefix, is_folded=True),
    "export": RequiredRights(("list",), _prefix),
    "watch": RequiredRights(("watch",), _prefix),
    "history": RequiredRights(("read",), _name, are_names=True),
    "put_namespace": RequiredRights(("policy",), _policy_scope, is_logged=True),
    "get_namespace": RequiredRights(("policy", "read"), lambda request: (f"{request.name}:",)),
    "list_namespaces": RequiredRights(("policy", "list")),
    "status": RequiredRights(),
    "add_member": OPERATE,
    "remove_member": OPERATE,
    "transfer_leadership": OPERATE,
    "open_cluster": OPERATE,
    "set_time": OPERATE,
    "backup": OPERATE,
    # For the console.
    "count_names": RequiredRights(("list",)),
    "preview_policy": RequiredRights(("policy",), _policy_scope),
    "preview_return": RequiredRights(("check", "read", "register"), _name, are_names=True),
}
