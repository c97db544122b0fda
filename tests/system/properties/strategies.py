"""Requests about names that collide."""

from collections.abc import Callable, Container
from itertools import pairwise
from typing import Any, NamedTuple

from hypothesis import strategies as st
from msgspec.structs import replace

from namestore.policy import HoldBack, Policy
from namestore.server.core.commands import (
    ALL_RIGHTS,
    PERMANENT,
    AbandonPolicy,
    Candidate,
    Claim,
    Command,
    Confirm,
    Expire,
    ExpireItem,
    IndexNames,
    Judgement,
    KeepEvents,
    Mode,
    OtherClaim,
    PutNamespace,
    Reach,
    Release,
    Rename,
    RequestedName,
    Settle,
    Update,
    member_ids,
    register,
)
from namestore.server.core.values import encode_policy
from tests.system.properties.asking import keys_of
from tests.system.properties.registry_model import RegistryModel

NAMES = ("user:lo", "user:l0", "user:l-o", "user:b", "post:lo", "post:l0")
POLICIES = (
    Policy(profile="exact"),
    Policy(profile="exact", look_alikes=True, hold_back=HoldBack.fixed(3600)),
    Policy(profile="exact", squeeze=True, names_per_owner_max=2, redirect_after_rename=True),
    Policy(
        profile="exact",
        look_alikes=True,
        squeeze=True,
        hold_back=HoldBack(50, 0, 7200),
        redirect_after_rename=True,
        reservation_default_s=30,
        reservation_longest_s=60,
    ),
    Policy(profile="exact", names_per_owner_max=1, hold_back=HoldBack.fixed(60)),
    Policy(profile="exact", names_max=2, look_alikes=True, redirect_after_rename=True),
    Policy(
        profile="exact", hold_back=HoldBack.forever(), held_back_per_owner_max=1, index_owners=True
    ),
    Policy(
        profile="exact",
        hold_back=HoldBack.fixed(60),
        held_back_per_owner_max=0,
        names_per_owner_max=0,
    ),
    Policy(
        profile="exact",
        look_alikes=True,
        hold_back=HoldBack(100, 60, 7200),
        held_back_per_owner_max=2,
        redirect_after_rename=True,
        index_owners=True,
    ),
)

Make = Callable[[bytes, RegistryModel], Command]


class Ask(NamedTuple):
    """One call before it has its request_id, and before its names are judged.

    Attributes:
        make: The command, once the request_id is known and there are policies to judge by.
        past: None: a new request. Otherwise the place, counted back, of an earlier one.
        same: With `past`: "bytes": repeat that request as it was; "asked": the same, judged anew;
            "id": only its request_id is taken.
    """

    make: Make
    past: int | None
    same: str


class Made(NamedTuple):
    """A request that was made."""

    request_id: bytes
    make: Make
    command: Command


_owners = st.sampled_from(("ann", "bob"))
_names = st.sampled_from(NAMES)
_rarely = st.sampled_from((False, False, False, True))


@st.composite
def _wanted(draw: st.DrawFn) -> RequestedName:
    name = draw(_names)
    shown = draw(st.sampled_from((name, name, name.title())))
    payload = draw(st.sampled_from((b"", b"pay")))
    ttl_ms = draw(st.sampled_from((PERMANENT, PERMANENT, 0, 60_000, 10**12)))
    written = "" if shown == name else shown
    owner = "" if draw(_rarely) else draw(_owners)
    wanted = RequestedName(name, b"", owner, payload, written, ttl_ms, override=draw(_rarely))
    if not owner or not draw(_rarely):  # only a row is adopted, and a row has an owner
        return wanted
    row = RequestedName(
        name, b"", wanted.owner, written=written, database=draw(st.sampled_from(("eu", "us")))
    )
    return replace(row, adopted=True, may_override=not draw(_rarely))


_one = st.lists(_wanted(), min_size=1, max_size=1)
_several = st.lists(_wanted(), min_size=2, max_size=4)
_different = st.lists(_wanted(), min_size=1, max_size=3, unique_by=lambda wanted: wanted.name)


def _judged(model: RegistryModel, name: str) -> tuple[Judgement, ...]:
    space = model.space(name)
    pairs = (space.version, space.policy), (space.pending_version, space.pending)
    return tuple(
        Judgement(version, keys_of(policy, name)) for version, policy in pairs if policy is not None
    )


def _caller(model: RegistryModel) -> str:
    """Another one from time to time, also for the same request."""
    return ("", "page", "ops")[model.revision % 3]


def _register(
    many: list[RequestedName], judge: bool, mode: Mode, refused: Container[int] = ()
) -> Make:
    def make(request_id: bytes, model: RegistryModel) -> Command:
        ids = member_ids(request_id, len(many)) if len(many) > 1 else [request_id]
        return register(
            [
                replace(
                    wanted,
                    request_id=its_id,
                    judgements=_judged(model, wanted.name) if judge else (),
                    by=_caller(model),
                    is_allowed=position not in refused,
                )
                for position, (wanted, its_id) in enumerate(zip(many, ids, strict=True))
            ],
            mode,
        )

    return make


class Target(NamedTuple):
    """Which holding a command means, found when it is made.

    Attributes:
        name: This one, or rather:
        place: Which of the names that are held then; None: `name`.
        right: The owner is that of the holding; otherwise "bob".
        fence: "none", "right" or "wrong".
        policy: The same, of the one by which the name is spelled.
        title: The owner writes it with a capital.
    """

    name: str
    place: int | None
    right: bool
    fence: str
    policy: str
    title: bool

    def fields(self, model: RegistryModel, request_id: bytes) -> dict[str, Any]:
        """Those that all changes have."""
        name, owner, fence = self.found(model)
        version = 0 if self.policy == "none" else model.space(name).version
        version += self.policy == "wrong"
        return {
            "request_id": request_id,
            "name": name,
            "owner": owner,
            # As a mod_revision, the right fence is stale once the record has changed.
            "mod_revision" if self.title else "create_revision": fence,
            "written": name.title() if self.title and version else "",
            "policy_version": version,
            "by": _caller(model),
        }

    def found(self, model: RegistryModel) -> tuple[str, str, int]:
        """Name, owner and fence."""
        held = sorted(model.held)
        name = self.name if self.place is None or not held else held[self.place % len(held)]
        holding = model.held.get(name)
        if holding is None:
            return name, "ann", 0
        fence = 0 if self.fence == "none" else holding.revision + (self.fence == "wrong")
        return name, holding.owner if self.right else "bob", fence


def _rename(target: Target, to_name: str, title: bool, **exceptions: bool) -> Make:
    written = to_name.title() if title else ""
    return lambda request_id, model: Rename(
        **target.fields(model, request_id),
        to_name=to_name,
        to_written=written,
        judgements=_judged(model, to_name),
        **exceptions,
    )


def _update(
    target: Target,
    payload: bytes | None,
    new_owner: str | None,
    databases: tuple[str | None, str] = (None, ""),
) -> Make:
    return lambda request_id, model: Update(
        **target.fields(model, request_id),
        payload=payload,
        new_owner=new_owner,
        database=databases[0],
        moving_from=databases[1],
    )


def _owned(kind: type[Release] | type[Confirm], target: Target, **more: Any) -> Make:
    return lambda request_id, model: kind(**target.fields(model, request_id), **more)


def _claim(
    target: Target | None, names: list[str], owner: str, follow: bool, database: str = "eu"
) -> Make:
    """`target` is the old name, and decides the owner. Names of other namespaces are left out."""

    def make(request_id: bytes, model: RegistryModel) -> Command:
        old_name, its_owner, _ = target.found(model) if target else ("", owner, 0)
        first = old_name or names[0]
        candidates = tuple(
            Candidate(name, name.title() if target and target.title else "", _judged(model, name))
            for name in names
            if name.startswith(first[:5])
        )
        return Claim(
            request_id.decode(),
            database,
            its_owner,
            candidates,
            old_name,
            tuple(model.claims) if follow else (),
            policy_version=model.space(first).version + bool(target and target.policy == "wrong"),
            by=_caller(model),
        )

    return make


def _copy(target: Target, databases: tuple[str, str]) -> Make:
    """The claim of a row's copy. The second database, which may be empty, has the original."""

    def make(request_id: bytes, model: RegistryModel) -> Command:
        claim = _claim(target, [target.found(model)[0]], "", True, databases[0])
        return replace(claim(request_id, model), from_database=databases[1])

    return make


def _together(makes: list[Make]) -> Make:
    """The claims for the columns of one row."""

    def make(request_id: bytes, model: RegistryModel) -> Command:
        first, *others = (
            each(request_id + b"+" * place, model) for place, each in enumerate(makes)
        )
        fields = OtherClaim.__struct_fields__
        parts = (OtherClaim(*(getattr(each, field) for field in fields)) for each in others)
        return replace(first, others=tuple(parts))

    return make


def _with(make: Make, **fields: Any) -> Make:
    """The same command with other fields, such as the rights of its caller."""
    return lambda request_id, model: replace(make(request_id, model), **fields)


def _excepted(target: Target, name: str | None = None) -> Make:
    """A claim of a name that the policy allows only for its holder. None: that of `target`."""

    def make(request_id: bytes, model: RegistryModel) -> Command:
        claim: Any = _claim(target, [name or target.found(model)[0]], "", True)(request_id, model)
        held = tuple(replace(each, must_be_held=True) for each in claim.candidates)
        return replace(claim, candidates=held)  # type: ignore[no-any-return]

    return make


def _settle(outcomes: list[tuple[int, bool]], database: str, reach: Reach = ALL_RIGHTS) -> Make:
    """`outcomes` has places among the open claims, each with whether it has committed."""

    def make(_: bytes, model: RegistryModel) -> Command:
        ids = [*model.claims] or ["unknown"]
        items = {ids[place % len(ids)]: committed for place, committed in outcomes}
        return Settle(tuple(items.items()), database, _caller(model), reach)

    return make


def _put(namespace: str, policy: Policy, right: bool, any_version: bool = False) -> Make:
    def make(request_id: bytes, model: RegistryModel) -> Command:
        version = None if right and any_version else model.space(namespace).version + (not right)
        return PutNamespace(request_id, namespace, encode_policy(policy), version, _caller(model))

    return make


def _index(namespace: str, count: int, right: bool) -> Make:
    def make(_: bytes, model: RegistryModel) -> Command:
        space = model.space(namespace)
        version = space.pending_version or 1
        own = sorted(name for name in model.held if name.startswith(f"{namespace}:"))
        names = [name for name in own if name > space.cursor][:count]
        keys = [keys_of(space.pending or Policy(profile="exact"), name) for name in names]
        held_back = tuple(
            (name, name.replace("-", ""), keys_of(space.pending or Policy(profile="exact"), name))
            for name in model.held_back_in(namespace)
            if name > space.held_back_cursor
        )
        checked = tuple(zip(names, keys, strict=True))
        return IndexNames(checked, namespace, version + (not right), (), held_back[:count])

    return make


def _abandon(namespace: str) -> Make:
    return lambda request_id, model: AbandonPolicy(
        request_id, namespace, model.space(namespace).pending_version or 1
    )


def _expire(right: bool) -> Make:
    def make(_: bytes, model: RegistryModel) -> Command:
        items = [
            ExpireItem(name, holding.revision, holding.expire_ms + (not right))
            for name, holding in model.held.items()
            if holding.expire_ms
        ]
        return Expire(tuple(items) or (ExpireItem("user:b", 1, 1),))

    return make


_prefixes = st.sampled_from((("",), ("",), ("user:",), ("post:", "user:a"), ()))
_spaces = st.sampled_from(("user", "user", "post"))
_mostly = st.sampled_from((True, True, True, False))
_targets = st.builds(
    Target,
    _names,
    st.one_of(st.integers(0, 9), st.integers(0, 9), st.none()),
    _mostly,
    st.sampled_from(("none", "none", "right", "wrong")),
    st.sampled_from(("right",) * 8 + ("none", "wrong")),
    st.booleans(),
)
_kept = st.builds(
    lambda count, hours, ms_min: (
        lambda request_id, _: KeepEvents(request_id, count, hours * 3_600_000, ms_min)
    ),
    st.sampled_from((1, 10)),
    st.sampled_from((1, 100)),
    st.sampled_from((0, 3_600_000)),
)
_databases = st.sampled_from(("eu", "eu", "us"))
_outcomes = st.lists(st.tuples(st.integers(0, 3), _mostly), min_size=1, max_size=3)
_reaches = st.builds(
    Reach, changed=_prefixes, databases=st.sampled_from(((), ("eu:",), ("us:",), ("eu:", "us:")))
)
_changes = st.one_of(
    st.builds(_owned, st.sampled_from((Release, Confirm)), _targets),
    st.builds(_update, _targets, st.just(b"new"), st.none()),
    st.builds(_rename, _targets, _names, st.booleans()),
)
_claims = st.one_of(
    st.builds(_claim, st.none(), st.lists(_names, min_size=1, max_size=2), _owners, _mostly),
    st.builds(_claim, _targets, st.lists(_names, max_size=2), _owners, _mostly, _databases),
    st.builds(_copy, _targets, st.sampled_from((("us", "eu"), ("us", "")))),
)
_rows = st.lists(_claims, min_size=2, max_size=3).map(_together)
_makes: st.SearchStrategy[Make] = st.one_of(
    st.builds(_register, _one, _mostly, st.just(Mode.INDEPENDENT)),
    st.builds(_register, _one, _mostly, st.just(Mode.INDEPENDENT)),
    st.builds(_register, _several, _mostly, st.just(Mode.INDEPENDENT)),
    st.builds(_register, _different, _mostly, st.just(Mode.ALL_OR_NOTHING)),
    st.builds(
        _register, _several, _mostly, st.just(Mode.FIRST), st.sets(st.integers(0, 5), max_size=2)
    ),
    st.builds(_owned, st.sampled_from((Release, Confirm)), _targets),
    st.builds(_owned, st.just(Release), _targets, skip_hold_back=_rarely),
    st.builds(_owned, st.just(Release), _targets, reconciling=_mostly),
    st.builds(
        _update,
        _targets,
        st.sampled_from((None, b"new")),
        st.sampled_from((None, "ann", "bob")),
        st.sampled_from(((None, ""), (None, ""), ("us", ""), ("us", "eu"), ("", ""))),
    ),
    st.builds(_rename, _targets, _names, st.booleans()),
    st.builds(
        _rename, _targets, _names, st.booleans(), override=st.booleans(), skip_hold_back=_rarely
    ),
    st.builds(_put, _spaces, st.sampled_from(POLICIES), _mostly, st.booleans()),
    st.builds(_put, _spaces, st.sampled_from(POLICIES), _mostly),
    st.builds(_index, _spaces, st.sampled_from((9, 9, 1, 0)), _mostly),
    st.builds(_index, _spaces, st.sampled_from((9, 9, 1, 0)), _mostly),
    st.builds(_claim, st.none(), st.lists(_names, min_size=1, max_size=2), _owners, _mostly),
    st.builds(_claim, _targets, st.lists(_names, max_size=2), _owners, _mostly, _databases),
    st.builds(
        _copy, _targets, st.sampled_from((("us", "eu"), ("eu", "us"), ("us", "jp"), ("us", "")))
    ),
    st.builds(_settle, _outcomes, st.sampled_from(("eu", "us", "us"))),
    st.builds(_settle, _outcomes, st.just("eu"), st.builds(Reach, _prefixes, _prefixes)),
    st.builds(_with, _changes | _claims, reach=_reaches),
    st.builds(_with, _claims, override=_mostly, skip_hold_back=_rarely, skip_redirect=_rarely),
    st.builds(_with, _claims, skip_hold_back=st.booleans(), skip_redirect=st.booleans()),
    _rows,
    st.builds(_with, _rows, override=_rarely, skip_hold_back=st.booleans()),
    st.builds(_excepted, _targets, st.none() | _names),
    _spaces.map(_abandon),
    _mostly.map(_expire),
    _kept,
)

# Most requests are new, and most of the others are retries.
asks = st.builds(
    Ask,
    _makes,
    st.sampled_from((None,) * 12 + (0, 1, 2, 5)),
    st.sampled_from(("bytes", "asked", "asked", "id")),
)


def renames(*names: str) -> list[Ask]:
    """The requests with which the holder of the first name renames it to each of the others."""
    return [
        Ask(_rename(Target(old, None, True, "none", "right", False), new, False), None, "")
        for old, new in pairwise(names)
    ]


def short_holding(name: str, owner: str) -> list[Ask]:
    """The requests with which an owner registers a name, and releases it."""
    take = _register([RequestedName(name, b"", owner)], True, Mode.INDEPENDENT)
    release = _owned(Release, Target(name, None, True, "none", "right", False))
    return [Ask(take, None, ""), Ask(release, None, "")]


def resolve(ask: Ask, past: list[Made], number: int, model: RegistryModel) -> Made:
    """The request of an ask, given the earlier ones; `number` makes a new request_id unique."""
    request_id, make = f"r{number}".encode(), ask.make
    if ask.past is not None and past:
        earlier = past[-1 - ask.past % len(past)]
        if ask.same == "bytes":
            return earlier
        request_id = earlier.request_id
        make = earlier.make if ask.same == "asked" else make
    return Made(request_id, make, make(request_id, model))
