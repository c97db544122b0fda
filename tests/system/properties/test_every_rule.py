"""One script that meets every rule of the state machine, judged by the model of the random ones."""

import pytest

from namestore.policy import HoldBack, Policy
from namestore.server.core.commands import PERMANENT, Confirm, Mode, Reach, Release, RequestedName
from namestore.server.core.values import StoredEventKind, Verdict
from tests.system.properties import strategies as make
from tests.system.properties.strategies import Ask, Make, Target
from tests.system.properties.test_registry_model import RegistryMachine

LOOKS = Policy(
    profile="exact",
    look_alikes=True,
    hold_back=HoldBack.fixed(3600),
    redirect_after_rename=True,
    names_per_owner_max=3,
)
US = Reach(databases=("us:",))
FEW = Policy(
    profile="exact",
    look_alikes=True,
    hold_back=HoldBack.forever(),
    held_back_per_owner_max=1,
    index_owners=True,
)


def take(*names: str, owner: str = "ann", ttl_ms: int = PERMANENT, **options: bool) -> Make:
    override = options.get("override", False)
    many = [RequestedName(name, b"", owner, ttl_ms=ttl_ms, override=override) for name in names]
    return make._register(many, options.get("judge", True), options.get("mode", Mode.INDEPENDENT))


def held(name: str, *, right: bool = True, fence: str = "none", policy: str = "right") -> Target:
    return Target(name, None, right, fence, policy, title=False)


# Requests, hours that pass, and retries: `-n` repeats the n-th request before it, and with another
# request it is only its request_id. A text is an owner to erase.
def adopt(name: str, *owners: str) -> make.Make:
    many = [
        RequestedName(name, b"", o, database="eu", adopted=True, may_override=True) for o in owners
    ]
    return make._register(many, True, Mode.INDEPENDENT)


SCRIPT: tuple[Make | float | int | str | tuple[int, Make], ...] = (
    take("user:lo"),
    take("user:lo", owner="bob"),
    -1,
    (-1, take("user:b", owner="bob")),
    (-4, make._owned(Release, held("user:lo"))),
    take("user:b", "post:lo", "user:lo", mode=Mode.ALL_OR_NOTHING),
    -1,
    take("user:b", "post:lo", mode=Mode.ALL_OR_NOTHING),
    make._owned(Release, held("user:b")),
    -2,
    make._owned(Release, held("user:b")),
    make._owned(Release, held("post:lo", right=False)),
    make._owned(Release, held("post:lo", fence="wrong")),
    take("user:b", ttl_ms=60_000),
    make._owned(Confirm, held("user:b")),
    -2,
    take("post:l0", ttl_ms=60_000),
    make._expire(right=True),
    0.5,
    make._expire(right=False),
    make._expire(right=True),
    make._update(held("user:b"), b"new", None),
    make._update(held("user:b"), None, "bob"),
    1.5,
    make._rename(held("user:b"), "post:l0", title=False),
    1.5,
    make._rename(held("post:l0"), "user:b", title=False),
    make._put("user", LOOKS, right=True),
    make._put("user", Policy(profile="exact", squeeze=True), right=True),
    take("user:l-o", judge=False),
    make._index("user", 1, right=True),
    make._abandon("user"),
    make._put("user", LOOKS, right=False),
    make._put("user", LOOKS, right=True),
    make._index("user", 9, right=True),
    take("user:l0", owner="bob"),
    make._owned(Release, held("user:lo", policy="none")),
    make._rename(held("user:lo"), "user:l-o", title=False),
    -1,
    take("user:lo", owner="bob"),
    take("user:l0", "post:a", owner="bob", mode=Mode.ALL_OR_NOTHING),
    2.0,
    take("user:lo", "user:x", "user:y", "user:z"),
    make._rename(held("user:x"), "user:lo", title=True),
    make._update(held("user:b", right=True), None, "ann"),
    lambda request_id, _: make.KeepEvents(request_id, 10, 3_600_000),
    30.0,
    take("post:z"),
    -1,
    take("user:n", owner="eve"),
    make._owned(Release, held("user:n")),
    take("user:n", owner="kim"),
    1.0,  # to the millisecond as long as it is held back
    take("user:n", owner="kim"),
    make._put("post", Policy(profile="exact", names_max=1), right=True),
    take("post:b"),
    make._claim(held("user:n"), ["user:m"], "", follow=False),
    -1,
    make._owned(Release, held("user:n")),
    make._claim(held("user:m"), ["user:n"], "", follow=True),
    make._settle([(1, True)], "us"),
    make._settle([(1, True)], "eu", Reach(changed=("post:",))),
    make._settle([(1, False), (0, True)], "eu"),
    take("post:b", override=True),
    make._put("user", FEW, right=True, any_version=True),
    make._index("user", 9, right=True),
    take("user:l0", owner="bob", override=True),
    make._rename(held("user:y"), "user:b", title=False, override=True, skip_hold_back=True),
    make._owned(Release, held("user:z"), skip_hold_back=True),
    take("user:c", "user:d"),
    make._owned(Release, held("user:c")),
    0.1,
    make._owned(Release, held("user:d")),
    take("user:c", "user:d", owner="bob"),
    "ann",
    -3,
    take("user:d"),
    take("user:r", owner="eve", ttl_ms=60_000),
    make._claim(None, ["user:r"], "eve", follow=False),
    make._settle([(0, False)], "eu"),
    make._claim(None, ["user:r"], "eve", follow=False),
    make._settle([(0, True)], "eu"),
    make._copy(held("user:r"), ("us", "eu")),
    make._copy(held("user:r"), ("jp", "eu")),
    make._settle([(0, True)], "us"),
    make._claim(held("user:r"), [], "", follow=False, database="us"),
    make._settle([(0, True)], "us"),
    make._update(held("user:r"), None, None, ("us", "")),
    make._owned(Release, held("user:r"), reconciling=True),
    "eve",
    take("user:r"),
    make._register([RequestedName("user:r", b"", "kim", adopted=True)], True, Mode.INDEPENDENT),
    take("mail:a"),
    make._update(held("mail:a"), None, None, ("us", "eu")),
    make._update(held("mail:a"), None, None, ("us", "")),
    make._owned(Release, held("mail:a")),
    take("mail:a", owner="bob"),
    make._excepted(held("mail:a")),
    take("mail:b", ttl_ms=60_000),
    make._with(make._claim(None, ["mail:b"], "ann", follow=False), reach=Reach(changed=())),
    make._excepted(held("mail:b")),
    make._settle([(0, True)], "eu"),
    make._with(make._owned(Release, held("mail:b")), reach=US),
    make._with(make._copy(held("mail:b"), ("us", "")), reach=US),
    make._with(make._claim(held("mail:b"), ["mail:c"], "", follow=False, database="us"), reach=US),
    make._copy(held("mail:b"), ("us", "eu")),
    make._with(make._claim(held("mail:b"), [], "", follow=False, database="us"), reach=US),
    make._settle([(0, True), (1, True), (2, True)], "us"),
    make._put("team", LOOKS, right=True),
    take("team:lo", "team:b", "team:c"),
    make._owned(Release, held("team:lo")),
    make._with(make._claim(None, ["team:lo"], "bob", follow=False), override=True),
    make._settle([(0, False)], "eu"),
    take("team:lo", owner="bob"),
    make._with(make._claim(held("team:b"), ["team:d"], "", follow=False), skip_redirect=True),
    make._with(make._claim(None, ["team:b"], "bob", follow=True), override=True),
    make._with(make._claim(held("team:c"), [], "", follow=False), skip_hold_back=True),
    make._settle([(0, True), (1, True), (2, True)], "eu"),
    take("team:c", owner="bob"),
    adopt("team:s", "ann", "ann", "bob", "eve", "kim"),
    make._claim(held("team:s"), ["team:t"], "", follow=False),
    adopt("team:s", "cem"),
    make._settle([(0, True)], "eu"),
    "kim",
    make._owned(Release, held("team:s")),
)


@pytest.mark.parametrize("format_", (1, 2))
def test_every_rule_matches_the_model(format_: int) -> None:
    machine = RegistryMachine()
    machine.format_changes(format_)
    seen: set[Verdict] = set()
    apply = machine.registry.apply

    def noted(*commands: object) -> object:
        decisions = apply(*commands)  # type: ignore[arg-type]
        seen.update(outcome.verdict for decision in decisions for outcome in decision)
        return decisions

    machine.registry.apply = noted  # type: ignore[method-assign, assignment]
    for step in SCRIPT:
        if isinstance(step, float):
            machine.registry.pass_hours(step)
        elif isinstance(step, str):
            machine.erase(step, "", [], row_is_gone=True)
        elif isinstance(step, tuple):
            machine.entry([Ask(step[1], -step[0] - 1, "id")])
        elif isinstance(step, int):
            machine.entry([Ask(take("user:lo"), -step - 1, "asked")])
        else:
            machine.entry([Ask(step, None, "asked")])
        machine.agrees()
        machine.events_have_no_gap()
        machine.indexes_follow_records()
        machine.outcomes_are_listed_for_the_sweep()
    machine.teardown()
    # Names of other namespaces: see tests/system/contract/test_one_name_for_each.py.
    seen |= {each for each in Verdict if each >= Verdict.WRONG_DATABASE}  # see test_labels.py
    assert set(Verdict) - seen == {Verdict.EXCLUDED, Verdict.CLOSED, Verdict.NOT_ALLOWED}
    assert {told.kind for told in machine.model.told.values()} == set(StoredEventKind.__members__)
