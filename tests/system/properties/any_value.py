"""Any value of the classes that are stored or sent, made from what the classes themselves say.

A field that is added to one of them is covered from then on.
"""

from typing import Any

from hypothesis import strategies as st
from msgspec import inspect

from namestore.policy import HoldBack, Policy
from namestore.server.core import commands as core
from namestore.server.core.values import encode_policy

_INT_MAX = 2**63 - 1
_SIZE_MAX = 3


def values_of(kind: Any) -> st.SearchStrategy[Any]:
    """Any value of a type that `msgspec` reads."""
    return _of(inspect.type_info(kind))


def _of(info: Any) -> st.SearchStrategy[Any]:
    match info:
        case inspect.IntType(ge=least, le=most):
            return st.integers(
                0 if least is None else max(least, -_INT_MAX), _INT_MAX if most is None else most
            )
        case inspect.StrType(min_length=least, max_length=most):
            return st.text(min_size=least or 0, max_size=min(most or 20, 20))
        case inspect.BytesType(min_length=least, max_length=most):
            return st.binary(min_size=least or 0, max_size=min(most or 20, 20))
        case inspect.BoolType():
            return st.booleans()
        case inspect.NoneType():
            return st.none()
        case inspect.EnumType(cls=enum):
            return st.sampled_from(enum)
        case inspect.VarTupleType(item_type=item, min_length=least, max_length=most):
            several = st.lists(
                _of(item), min_size=least or 0, max_size=min(most or _SIZE_MAX, _SIZE_MAX)
            )
            return several.map(tuple)
        case inspect.ListType(item_type=item):
            return st.lists(_of(item), max_size=_SIZE_MAX)
        case inspect.DictType(key_type=key, value_type=value):
            return st.dictionaries(_of(key), _of(value), max_size=_SIZE_MAX)
        case inspect.TupleType(item_types=items):
            return st.tuples(*map(_of, items))
        case inspect.UnionType(types=types):
            return st.one_of(*map(_of, types))
        case inspect.NamedTupleType(cls=named, fields=fields):
            return st.builds(named, *[_of(field.type) for field in fields])
        case inspect.StructType(cls=struct, fields=fields):
            return st.builds(struct, **{field.name: _of(field.type) for field in fields})
        case _:
            raise TypeError(f"no strategy for {info}")


_COLUMNS = {
    field.name: _of(field.type.item_type)
    for field in inspect.type_info(core.Register).fields  # type: ignore[attr-defined]
    if isinstance(field.type, inspect.VarTupleType)
}


@st.composite
def registers(draw: st.DrawFn) -> core.Register:
    """Columns that fit together: a value for each name, one for all, or none."""
    count = draw(st.integers(1, 4))
    mode = draw(st.sampled_from(core.Mode))
    all_or_nothing = mode is core.Mode.ALL_OR_NOTHING
    made: dict[str, Any] = {}
    for name, values in _COLUMNS.items():
        sizes = {"names": (count,), "request_ids": (count,), "owners": (1, count)}
        size = draw(st.sampled_from(sizes.get(name, (0, 1, count))))
        several = st.lists(
            values, min_size=size, max_size=size, unique=name == "names" and all_or_nothing
        )
        made[name] = tuple(draw(several))
    if mode is not core.Mode.FIRST:
        made["allowed"] = ()
    return core.Register(mode=mode, **made)


_POLICIES = (
    Policy(profile="exact"),
    Policy(profile="exact", look_alikes=True, hold_back=HoldBack.fixed(60)),
)
_put = st.builds(
    core.PutNamespace,
    values_of(core.RequestId),
    st.text(min_size=1, max_size=20),
    st.sampled_from(_POLICIES).map(encode_policy),
    st.integers(0, 9),
)
_OTHERS = (
    core.Release,
    core.Confirm,
    core.Update,
    core.Rename,
    core.Expire,
    core.IndexNames,
    core.AbandonPolicy,
    core.KeepEvents,
)
commands: st.SearchStrategy[core.Command] = st.one_of(
    registers(), registers(), _put, *map(values_of, _OTHERS)
)
