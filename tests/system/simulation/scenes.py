"""Scenes: the situation that a run stresses, and the random parameters of its plan."""

import random
from collections.abc import Callable
from dataclasses import replace

from namestore.server.engines.raft.settings import Bounds
from tests.system.simulation.plan import KINDS, DiskFaults, LineFaults, LinkFaults, Lives, Plan

# Assigned to seeds in turn, so a few consecutive seeds cover all scenes.
SCENES = (
    "mixed",
    "deposed",
    "doors",
    "comeback",
    "snapshots",
    "astray",
    "rotten",
    "late",
    "astray",
    "elections",
    "mixed",
    "power",
    "comeback",
    "deposed",
)

# Never drawn by a seed: applications sign users up and are killed. See `callers_whole.SignUp`.
SIGN_UPS = "sign-ups"
# Never drawn by a seed either, because most checks do not hold in it. See `old_copies`.
OLD_COPIES = "old-copies"
SUCCESSOR = "successor"  # likewise; see `successor`

# Equal in all plans, because it does not interfere with other faults.
_CUT_SHORT = 0.5


def draw(seed: int, scene: str = "") -> Plan:
    """Returns the plan of a seed, in its own scene or in the given one."""
    if scene == SIGN_UPS:
        return _signing_up(seed)
    if scene == OLD_COPIES:
        return _forgetting(seed)
    if scene == SUCCESSOR:
        every = {"isolate": 1.0, "kill_leader": 1.5}
        return Plan(
            seed, scene, size=3 + seed % 2 * 2, span=4.0, clients=0, wired=True, every=every
        )
    rng = random.Random(f"plan {seed}")
    scene = scene if scene in SCENES else SCENES[seed % len(SCENES)]
    plan = Plan(
        seed,
        scene,
        size=rng.choice([3, 3, 5]),
        span=rng.choice([6.0, 10.0, 16.0]),
        clients=rng.choice([2, 4, 8]),
        names=rng.choice([1, 3, 10, 40]),
        homes=rng.choice([1, 2, 3]),
        affinity=rng.choice([0.0, 0.5, 0.95]),
        registers=rng.choice([0.55, 0.35, 0.2]),
        releases=rng.choice([0.25, 0.2, 0.05]),
        pause=rng.choice([0.4, 0.2, 0.05]),
        client_loss=rng.choice([0, 0.02, 0.1]),
        gives_up=rng.choice([0, 0.3, 1.0]),
        inbox=rng.choice([0, 0, 1, 4]),
        links=_draw_links(rng),
        disk=_draw_disk(rng),
        bounds=_draw_bounds(rng),
        every={kind: mean for kind in KINDS if (mean := _draw_mean(rng, kind))},
    )
    plan = with_whole_callers(with_callers(with_changes(_DIRECTED[scene](plan, rng))))
    return _with_formats(_with_wires(_with_crowds(_with_refusals(_with_replicas(plan)))))


def _signing_up(seed: int) -> Plan:
    """Stresses sign-ups: leaders die or are partitioned, with few other callers."""
    return Plan(
        seed,
        SIGN_UPS,
        span=8.0,
        clients=1,
        official=0.0,
        pause=0.02,
        lives=Lives(signups=60),
        every={"kill_leader": 2.0, "depose": 3.0, "kill": 3.0},
    )


def _forgetting(seed: int) -> Plan:
    """Nodes go back in time while others are away, so that committed entries get lost."""
    rng = random.Random(f"copies {seed}")
    return Plan(
        seed,
        OLD_COPIES,
        size=rng.choice([3, 3, 5]),
        span=8.0,
        names=40,
        official=0.0,
        bounds=Bounds(log_entries=rng.choice([30, 100_000])),
        every={"old_copy": 0.7, "isolate": 1.5, rng.choice(["depose", "kill_leader"]): 1.5},
    )


def _with_replicas(plan: Plan) -> Plan:
    """Adds read replicas where operators change the members, and monitors to some other plans."""
    rng = random.Random(f"replicas {plan.seed}")
    if plan.spares and rng.random() < 0.6:
        return replace(plan, every=plan.every | {"replicate": rng.choice([1.5, 4.0])})
    if plan == plan.unchanging() and plan.scene not in _AMONG_NODES and rng.random() < 0.6:
        monitors, lies = rng.choice([1, 2, 2]), rng.choice([0.0, 0.1, 0.4])
        rarer = rng.choice([1, 10, 10])  # monitors act only while a leader lasts
        every = {kind: mean * rarer for kind, mean in plan.every.items()}
        disk = plan.disk if rarer == 1 else DiskFaults(cut_short=_CUT_SHORT)
        return replace(plan, monitors=monitors, lies=lies, span=20.0, every=every, disk=disk)
    return plan


def _with_formats(plan: Plan) -> Plan:
    """Selects the formats of the log. Most plans keep the newest one."""
    rng = random.Random(f"formats {plan.seed}")
    kind = rng.choice(["newest"] * 6 + ["old", "unequal", "changing", "changing"])
    if kind == "old":
        return replace(plan, format_max=1)
    if kind == "unequal":
        return replace(plan, lower_nodes=rng.choice([1, 2]))
    if kind == "changing":
        rarer = rng.choice([1, 4, 4])  # the format changes only while all members are connected
        every = {kind: mean * rarer for kind, mean in plan.every.items()}
        every["set_format"] = rng.choice([1.5, 3.0])
        return replace(plan, format_max=rng.choice([1, 2]), every=every)
    return plan


def _with_wires(plan: Plan) -> Plan:
    """Selects the transport. Half of the plans use namestore's own."""
    return replace(plan, wired=random.Random(f"wires {plan.seed}").random() < 0.5)


def _with_crowds(plan: Plan) -> Plan:
    """Selects how often callers make concurrent calls."""
    rng = random.Random(f"crowds {plan.seed}")
    return replace(plan, crowd=rng.choice([0, 0.1, 0.5]))


def _with_refusals(plan: Plan) -> Plan:
    """Selects how often connections are refused. Independent of the scene."""
    rng = random.Random(f"refusals {plan.seed}")
    links = replace(
        plan.links,
        refusals=rng.choice([0, 0.5, 1, 1, 1]),
        false_refusals=rng.choice([0, 0, 0.1, 0.5]),
    )
    return replace(plan, links=links)


def _draw_links(rng: random.Random) -> LinkFaults:
    return LinkFaults(
        delay_max=rng.choice([0.002, 0.01, 0.06]),
        slow_chance=rng.choice([0, 0, 0.01, 0.05]),
        slow_max=rng.choice([0.3, 1.0, 4.0]),
        loss=rng.choice([0, 0, 0.01, 0.1]),
        late_chance=rng.choice([0, 0, 0.02, 0.1]),
        late_max=rng.choice([0.01, 0.5, 5.0]),
        reorder=rng.random() < 0.4,
        lame=rng.choice([0, 0, 0, 0.3]),
        notice_max=rng.choice([0.05, 1.0, 3.0]),
    )


def _draw_disk(rng: random.Random) -> DiskFaults:
    return DiskFaults(
        sync_max=rng.choice([0.001, 0.003, 0.02]),
        stall_chance=rng.choice([0, 0, 0.002]),
        kill_chance=rng.choice([0, 0, 0.0005, 0.002]),
        cut_short=_CUT_SHORT,
    )


def _draw_bounds(rng: random.Random) -> Bounds:
    message_bytes, window_messages = rng.choice([60, 500, 512 * 1024]), rng.choice([1, 3, 64])
    return Bounds(
        message_bytes=message_bytes,
        window_messages=window_messages,
        entry_names=rng.choice([1, 3, 4096]),
        # Limit this to the entries in transit. Otherwise, a small window would delay everything
        # else.
        uncommitted_entries=min(32, 4 * window_messages),
        pending_commands=rng.choice([3, 20_000, 20_000]),
        apply_bytes=rng.choice([200, 4 << 20]),
        log_entries=rng.choice([5, 30, 200, 100_000]),
        chunk_bytes=rng.choice([700, 5000, 512 * 1024]),
    )


def _draw_mean(rng: random.Random, kind: str) -> float | None:
    mean = rng.choice([None, None, 8.0, 4.0, 2.0])
    return mean * 4 if mean and kind == "kill_all" else mean


def _deposed(plan: Plan, rng: random.Random) -> Plan:
    """Leaders lose their followers, but not their callers, while others are elected."""
    return replace(
        plan,
        names=rng.choice([1, 2, 3]),
        clients=rng.choice([4, 8]),
        affinity=0.95,
        registers=0.3,
        releases=0.3,
        pause=0.05,
        links=replace(plan.links, loss=rng.choice([0, 0.01]), delay_max=rng.choice([0.002, 0.01])),
        every=_only(plan, {"depose": 2.5, "pause_leader": 4.0, "stall_leader": 4.0}, rng),
    )


def _late(plan: Plan, rng: random.Random) -> Plan:
    """Messages outlive elections: connections stay, nothing is lost, but much arrives late."""
    return replace(
        plan,
        size=rng.choice([3, 5, 5]),
        clients=rng.choice([4, 8]),
        links=LinkFaults(
            delay_max=rng.choice([0.002, 0.01, 0.06]),
            slow_chance=rng.choice([0, 0.05, 0.2]),
            slow_max=rng.choice([1.0, 4.0]),
            late_chance=rng.choice([0, 0.1, 0.3]),
            late_max=5.0,
            reorder=rng.random() < 0.8,
            lame=rng.choice([0, 0.3, 1.0]),
        ),
        bounds=replace(plan.bounds, message_bytes=rng.choice([60, 500])),
        every=_only(plan, {"stall_answers": 2.0, "transfer": 2.0, "stall": 3.0}, rng),
    )


def _astray(plan: Plan, rng: random.Random) -> Plan:
    """Nodes with conflicting entries receive the correct ones in small pieces and out of order."""
    return replace(
        _late(plan, rng),
        names=3,
        clients=8,
        affinity=0.95,
        registers=0.5,
        releases=0.4,
        pause=0.05,
        links=LinkFaults(
            delay_max=rng.choice([0.01, 0.06]),
            slow_chance=rng.choice([0, 0.05, 0.2]),
            slow_max=1.0,
            loss=0.05,
            late_chance=rng.choice([0, 0.1, 0.3]),
            late_max=2.0,
            reorder=rng.random() < 0.9,
        ),
        bounds=replace(
            plan.bounds,
            message_bytes=60,
            entry_names=1,
            window_messages=rng.choice([1, 3, 64]),
        ),
        every={"depose": 2.0} | ({"flap": 2.0} if rng.random() < 0.5 else {}),
    )


def _comeback(plan: Plan, rng: random.Random) -> Plan:
    """A deposed leader with unreplicated entries is elected again, and receives old answers."""
    return replace(
        plan,
        size=5,
        clients=8,
        homes=1,
        affinity=rng.choice([0.8, 0.95]),
        registers=0.5,
        releases=0.4,
        pause=0.05,
        inbox=0,
        links=LinkFaults(delay_max=rng.choice([0.002, 0.01, 0.06]), notice_max=0.05),
        disk=DiskFaults(),
        bounds=replace(
            plan.bounds,
            entry_names=1,
            window_messages=64,
            pending_commands=20_000,
            log_entries=rng.choice([2, 3, 100_000]),
        ),
        every={"comeback": 1.0},
    )


def _elections(plan: Plan, rng: random.Random) -> Plan:
    """Elections have many candidates with slow links. Voters die after sending their vote."""
    return replace(
        plan,
        size=rng.choice([3, 5, 5]),
        clients=2,
        links=LinkFaults(delay_max=rng.choice([0.06, 0.2, 0.4]), notice_max=0.05),
        every=_only(plan, {"kill_voter": 0.3, "depose": 2.5, "transfer": 2.5}, rng),
    )


def _snapshots(plan: Plan, rng: random.Random) -> Plan:
    """Logs and messages are short, so that lagging nodes need snapshots, with interruptions."""
    bounds = replace(
        plan.bounds, log_entries=rng.choice([2, 3, 5, 12]), chunk_bytes=rng.choice([200, 700, 5000])
    )
    return replace(
        plan,
        pause=0.05,
        bounds=bounds,
        every=_only(plan, {"kill": 3.0, "isolate": 4.0, "depose": 4.0, "doom": 4.0}, rng),
    )


def _power(plan: Plan, rng: random.Random) -> Plan:
    """Nodes die during disk operations, one after another or all at once."""
    return replace(
        plan,
        pause=0.1,
        disk=replace(plan.disk, kill_chance=rng.choice([0.002, 0.01])),
        every=_only(plan, {"kill_all": 4.0, "doom": 1.5, "kill_leader": 3.0}, rng),
    )


def _doors(plan: Plan, rng: random.Random) -> Plan:
    """Callers use the client library, and leaders die before they answer."""
    return replace(
        plan,
        size=3,
        clients=8,
        names=rng.choice([3, 10, 40]),
        registers=0.5,
        releases=0.4,
        pause=0.05,
        client_loss=0.0,
        links=LinkFaults(delay_max=rng.choice([0.002, 0.01]), notice_max=rng.choice([0.05, 1.0])),
        disk=replace(plan.disk, kill_chance=0.0),
        every=_only(plan, {"kill_leader": rng.choice([0.8, 1.5]), "depose": 3.0}, rng),
    )


def _rotten(plan: Plan, rng: random.Random) -> Plan:
    """Disks are damaged one after another. Processes restart and find the damage."""
    return replace(
        plan,
        size=5,
        span=16.0,
        clients=rng.choice([4, 8]),
        pause=0.05,
        disk=replace(plan.disk, kill_chance=0.0),
        bounds=replace(plan.bounds, log_entries=rng.choice([30, 200, 100_000])),
        every=_only(plan, {"kill": 2.0}, rng),
    )


def _only(plan: Plan, wanted: dict[str, float], rng: random.Random) -> dict[str, float]:
    """Returns the faults of the scene, and a few of the others."""
    return {k: v for k, v in plan.every.items() if rng.random() < 0.25} | wanted


_DIRECTED: dict[str, Callable[[Plan, random.Random], Plan]] = {
    "mixed": lambda plan, rng: plan,
    "deposed": _deposed,
    "late": _late,
    "astray": _astray,
    "comeback": _comeback,
    "elections": _elections,
    "snapshots": _snapshots,
    "power": _power,
    "doors": _doors,
    "rotten": _rotten,
}


# -- callers ----------------------------------------------------------------------------------

# The callers of a run, and the faults between callers and nodes.
#
# They are drawn independently of the scene, but the scene affects the probabilities.

# Scenes about messages between nodes. Most of these runs have simple callers and reliable lines.
_AMONG_NODES = frozenset({"deposed", "late", "astray", "comeback"})


def with_callers(plan: Plan) -> Plan:
    """Adds the callers, and the faults between callers and nodes."""
    rng = random.Random(f"callers {plan.seed}")
    if plan.scene in _AMONG_NODES and rng.random() < 0.75:
        return replace(plan, official=0.0)
    plan = _with_any_callers(plan, rng)
    return _at_doors(plan, rng) if plan.scene == "doors" else plan


def with_whole_callers(plan: Plan) -> Plan:
    """Adds callers that use the whole API to some plans."""
    rng = random.Random(f"whole {plan.seed}")
    if rng.random() >= (0.15 if plan.scene in _AMONG_NODES else 0.5):
        return plan
    lives = Lives(
        callers=rng.choice([2, 4, 6]),
        local_parts=rng.choice([2, 4, 9]),
        capitals=random.Random(f"capitals {plan.seed}").choice([0, 0, 0.3]),
        policy=rng.choice([-1, -1, 1, 2, 3, 4, 7, 9, 10, 11, 12]),
        policies=rng.choice([0, 0.02, 0.1, 0.4]),
        events=rng.choice([0, 5, 50, 10_000]),
        watchers=rng.choice([0, 0, 1, 3]),
        signups=rng.choice([0, 0, 0, 4]),
        closes=random.Random(f"closes {plan.seed}").choice([0, 0, 1.0, 4.0]),
        staff=random.Random(f"staff {plan.seed}").choice([0, 0, 0.2]),
        posts=random.Random(f"posts {plan.seed}").choice([0, 0.3, 0.8]),
    )
    if random.Random(f"spaces {plan.seed}").random() < 0.2:
        lives = replace(lives, spaces=True, capitals=0.3, policy=13)  # that policy allows spaces
    every = {"drain": rng.choice([2.0, 6.0]), "clock_jump": rng.choice([1.0, 3.0])}
    wanted = {kind: mean for kind, mean in every.items() if rng.random() < 0.4}
    return replace(
        plan, lives=lives, clients=rng.choice([1, 2, plan.clients]), every=plan.every | wanted
    )


def _at_doors(plan: Plan, rng: random.Random) -> Plan:
    """Sets timeouts to about the duration of an election."""
    return replace(
        plan,
        official=1.0,
        lines=replace(
            plan.lines,
            break_chance=rng.choice([0.02, 0.1, 0.2]),
            silent_every=0,
            request_timeout=rng.choice([0.4, 2.0]),
            call_timeout=rng.choice([0.2, 0.4, 0.8]),
        ),
    )


def _with_any_callers(plan: Plan, rng: random.Random) -> Plan:
    plan = replace(plan, official=rng.choice([0.0, 0.5, 0.5, 1.0]), sessions=rng.choice([1, 2, 8]))
    rng.random()  # unused; keeps the plans of existing seeds
    return replace(
        plan,
        many=rng.choice([0, 0.1, 0.4]),
        disk=replace(plan.disk, stall_chance=rng.choice([plan.disk.stall_chance] * 5 + [0.03])),
        lines=LineFaults(
            delay_max=rng.choice([0.002, 0.002, 0.02]),
            slow_chance=rng.choice([0, 0, 0.02, 0.1]),
            slow_max=rng.choice([0.3, 1.0, 4.0]),
            late_chance=rng.choice([0, 0.05, 0.3]),
            late_max=rng.choice([0.1, 1.0, 6.0]),
            break_chance=rng.choice([0, 0, 0.02, 0.1]),
            silent_every=rng.choice([0, 0, 4.0]),
            lag_max=rng.choice([0, 0.0005, 0.02]),
            request_timeout=rng.choice([0.4, 2.0, 5.0]),
            call_timeout=rng.choice([0.5, 2.0, 5.0]),
        ),
    )


# -- members and disks ------------------------------------------------------------------------

# Changes of members and disks, in addition to the faults of the scene.
#
# They are drawn independently, so that every scene occurs with and without each kind of change.
# Scenes that need several things to coincide mostly keep their members and disks.

TURNS = (
    "still",
    "still",
    "still",
    "still",
    "members",
    "members",
    "grow and shrink",
    "damage",
    "all",
)
# For scenes that most changes would disturb.
_MOSTLY_STILL = ("still",) * 8 + ("members", "all")
TURNS_OF = {
    "deposed": _MOSTLY_STILL,
    "late": _MOSTLY_STILL,
    "astray": _MOSTLY_STILL,
    "comeback": _MOSTLY_STILL,
    "doors": _MOSTLY_STILL,
    "rotten": ("damage",),
}


def with_changes(plan: Plan) -> Plan:
    """Adds the changes of members and disks."""
    rng = random.Random(f"changes {plan.seed}")
    turn = rng.choice(TURNS_OF.get(plan.scene, TURNS))
    if turn == "grow and shrink":
        return _grow_and_shrink(plan, rng)
    if turn in ("members", "all"):
        plan = _members(plan, rng)
    if turn in ("damage", "all"):
        plan = _damage(plan, rng)
    return plan


def _members(plan: Plan, rng: random.Random) -> Plan:
    every = {
        "grow": rng.choice([2.0, 4.0]),
        "shrink": rng.choice([3.0, 6.0]),
        "replace": rng.choice([4.0, 10.0]),
        "move": rng.choice([8.0, 20.0]),
        "meddle": rng.choice([0.5, 2.0]),
    }
    wanted = {kind: mean for kind, mean in every.items() if rng.random() < 0.7}
    return replace(plan, spares=rng.choice([1, 2, 2, 3]), every=plan.every | wanted)


def _grow_and_shrink(plan: Plan, rng: random.Random) -> Plan:
    """Grows the cluster from three to five nodes and shrinks it again, with other members."""
    return replace(
        plan,
        size=3,
        spares=2,
        span=rng.choice([10.0, 20.0]),
        every=plan.every | {"grow": 1.5, "shrink": rng.choice([3.0, 5.0]), "meddle": 1.0},
    )


def _damage(plan: Plan, rng: random.Random) -> Plan:
    every = {
        "rot": rng.choice([1.5, 4.0]),
        "rot_arrival": rng.choice([0.5, 2.0]),
        "empty": rng.choice([4.0, 10.0]),
        "old_copy": 1.0,
    }
    wanted = {kind: mean for kind, mean in every.items() if rng.random() < 0.8}
    if plan.scene == "rotten":
        wanted = {"rot": 0.4}
    return replace(
        plan,
        disk=replace(plan.disk, tail_bytes=rng.choice([0, 300, 32 << 20])),
        every=plan.every | wanted,
    )
