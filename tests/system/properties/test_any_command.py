"""No command that a node can decode fails when it is applied, whatever came before it.

In the log, such a command would stop every node for good. Unlike the commands of the models, these
follow no rule of the server: any field can have any value. Values come from small pools, so that
the commands concern the same names, requests and revisions.
"""

from collections.abc import Iterator
from contextlib import suppress
from random import Random
from typing import Any

import pytest
from msgspec import inspect

from namestore.policy import HoldBack, Policy
from namestore.server.core.commands import (
    COLUMNS,
    ENTRY_VERSION,
    Command,
    Judgement,
    Restore,
    encode_command,
)
from namestore.server.core.keys import namespace_key
from namestore.server.core.values import decode_namespace, encode_policy
from tests.support.policies import EVERYTHING, NAME
from tests.support.registry_driver import RegistryDriver

pytestmark = pytest.mark.full

NAMES = ("a:x", "a:y", "a:z") * 3 + ("b:x", "a", ":", "a:x\0a:y")
LIMITED = Policy(
    profile="exact",
    look_alikes=True,
    hold_back=HoldBack.fixed(60),
    held_back_per_owner_max=1,
    names_per_owner_max=2,
    names_max=3,
)
POLICIES = [
    encode_policy(policy) for policy in (Policy(profile="exact"), LIMITED, EVERYTHING, NAME)
]


def kinds_of(base: type[Command]) -> Iterator[type[Command]]:
    """Yields every command except `Restore`, which only a single node proposes from a backup."""
    for kind in base.__subclasses__():
        if kind.__struct_config__.tag is not None and kind is not Restore:
            yield kind
        yield from kinds_of(kind)


def versions(registry: RegistryDriver) -> tuple[int, int]:
    """Returns the versions of the active and the pending policy of the namespace a."""
    data = registry.state.content.get(namespace_key("a"))
    if data is None:
        return 0, 0
    space = decode_namespace(data)
    return space.version, space.pending_version


def draw(info: Any, field: str, registry: RegistryDriver, rng: Random) -> Any:
    """Returns a value of a type. Raises `ValueError` if a struct refuses its fields.

    Most versions and fences are right. Otherwise nearly every command would be refused at once.
    """
    fits = rng.random() < 0.9
    match info:
        case inspect.StructType(cls=struct, fields=fields):
            return struct(**{f.name: draw(f.type, f.name, registry, rng) for f in fields})
        case inspect.VarTupleType(item_type=inspect.StructType(cls=part, fields=(_, keys))) if (
            fits and part is Judgement
        ):
            present = filter(None, versions(registry))
            return tuple(part(each, draw(keys.type, "", registry, rng)) for each in present)
        case inspect.VarTupleType(item_type=item) if fits and field in COLUMNS:
            count = 0 if field == "allowed" else 2  # only one mode accepts that column
            return tuple(draw(item, field, registry, rng) for _ in range(count))
        case inspect.VarTupleType(item_type=item):
            count = rng.choice((0, 1, 1, 1, 1, 1, 1, 2, 2))
            return tuple(draw(item, field, registry, rng) for _ in range(count))
        case inspect.TupleType(item_types=items):
            return tuple(draw(item, field, registry, rng) for item in items)
        case inspect.UnionType(types=types):
            return draw(rng.choice(types), field, registry, rng)
        case inspect.IntType() if fits and field.endswith("version"):
            active, pending = versions(registry)
            return pending if field == "version" else active
        case inspect.IntType(ge=0) if fits and field in ("create_revision", "mod_revision"):
            return 0
        case inspect.IntType(ge=least, le=most):
            recent = max(0, registry.meta.revision - rng.randrange(3))
            return rng.choice((0, 1, 1, 2, 3, recent, recent, least or 0, most or 2**64 - 1))
        case inspect.StrType():
            pools = {
                "owner": ("ann",) * 4 + ("",),
                "owners": ("ann",) * 4 + ("",),
                "namespace": ("a",) * 6 + ("b", ":"),
            }
            return "" if fits and "written" in field else rng.choice(pools.get(field, NAMES))
        case inspect.BytesType():
            rows = [b"", b"n\xff", *registry.state.content] if field == "state_keys" else None
            number = b"%d" % rng.randrange(1000 if "request_id" in field else 3)
            return rng.choice(rows or (POLICIES if field == "policy" else [number]))
        case inspect.EnumType(cls=enum):
            return rng.choice(list(enum))
        case inspect.BoolType():
            return rng.random() < 0.5
        case inspect.NoneType():
            return None
        case _:
            raise TypeError(f"no values for {info}")


def apply_any_commands(seed: int) -> None:
    rng, registry = Random(seed), RegistryDriver()
    kinds = [inspect.type_info(kind) for kind in kinds_of(Command)]
    for _ in range(100):
        entry, registry.format = [], rng.randint(1, ENTRY_VERSION)
        for kind in rng.choices(kinds, k=rng.randint(1, 6)):
            with suppress(ValueError):  # also `MalformedCommand`: it cannot enter the log
                command = draw(kind, "", registry, rng)
                encode_command(command)
                entry.append(command)
        assert len(registry.apply(*entry)) == len(entry)
        registry.pass_hours(rng.choice((0, 0, 0, 0, 0.01, 0.2, 30, 1000)))


@pytest.mark.parametrize("first", (0, 30))
def test_every_decodable_command_is_applied(first: int) -> None:
    for seed in range(first, first + 30):
        apply_any_commands(seed)
