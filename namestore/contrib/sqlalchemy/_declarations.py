"""Refuses a class whose `unique_name` does not reach its table.

A class declares `username = unique_name("user")`, but its table was reflected earlier, and has a
plain column `username`. With `keep_existing`, SQLAlchemy silently keeps that column, and no name
would be claimed. The same happens with `use_existing_column`, with `__table__` beside a mixin, and
in SQLModel.

The mapped class keeps no trace of such a *declaration*. So the declarations are collected while the
class is being mapped, and `check_declarations` then compares them all with the table. One kind
cannot be seen: beside `__table__`, SQLAlchemy does not even read an annotation without a value.
"""

import sys
from collections.abc import Iterator
from inspect import getmembers
from itertools import chain
from typing import Any, NamedTuple, get_args
from weakref import WeakKeyDictionary

import sqlalchemy as sa
from sqlalchemy import event, orm

from namestore.contrib.sqlalchemy._connection import KEY
from namestore.errors import ConfigError

_REMEDY = (
    "The table keeps an earlier column, as with use_existing_column, keep_existing, or __table__ "
    "beside a mixin. Make that column a unique_name with the same namespace, owner_field, scope "
    "and condition, or replace a reflected column with extend_existing. If only some classes have "
    "names, give them a condition on the discriminator"
)
_REMEDY_IN_SQLMODEL = "In SQLModel, write Field(sa_column=unique_name(...).column)"


class _Declaration(NamedTuple):
    """What a class says about one attribute.

    Attributes:
        options: Those of the `unique_name`.
        column: The declared column. Without a name, it stands for the column of the attribute.
        kept_options: Those of the column that `use_existing_column` has put in its place; None for
            a plain one. The table cannot tell, because `Annotated` overwrites that column's
            options. If nothing was put in its place, this is `options`.
    """

    options: Any
    column: sa.Column[Any]
    kept_options: Any


# For each class that is being mapped: its declarations, by their attributes. The first one counts.
_declared: WeakKeyDictionary[type, dict[str, _Declaration]] = WeakKeyDictionary()


class _WatchedColumn(orm.MappedColumn[Any]):
    """Notes its declaration before SQLAlchemy can put an existing column in its place."""

    __slots__ = ()

    def _adjust_for_existing_column(self, scan: Any, key: str, given: Any) -> Any:
        """Runs for the value of an attribute, and then for a declaration inside `Annotated`."""
        chosen = super()._adjust_for_existing_column(scan, key, given)
        if options := self.column.info.get(KEY):
            kept_options = options if chosen is given else chosen.info.get(KEY)
            _note(scan.cls, key, _Declaration(options, given, kept_options))
        return chosen


def watched(declaration: orm.MappedColumn[Any]) -> orm.MappedColumn[Any]:
    """Makes a declaration, and its copies for mixins, known to `check_declarations`."""
    if not hasattr(orm.MappedColumn, "_adjust_for_existing_column"):
        raise ConfigError(
            "namestore cannot protect names on this version of SQLAlchemy, because its columns "
            "have changed; upgrade namestore, or use the earlier SQLAlchemy"
        )
    declaration.__class__ = _WatchedColumn
    return declaration


@event.listens_for(orm.Mapper, "instrument_class")
def _note_attributes(_mapper: Any, class_: type) -> None:
    """Notes the declarations of a class and its mixins, before mapped attributes hide them."""
    for key, value in chain(_attributes(class_), _in_sqlmodel_fields(class_)):
        column = value.column if isinstance(value, orm.MappedColumn) else value
        if isinstance(column, sa.Column) and (options := column.info.get(KEY)):
            _note(class_, key, _Declaration(options, column, options))


def _note(class_: type, key: str, declaration: _Declaration) -> None:
    _declared.setdefault(class_, {}).setdefault(key, declaration)


def _attributes(class_: type) -> Iterator[tuple[str, Any]]:
    """Yields the attributes that nothing overrides, except those that mapped parents define."""
    seen: set[str] = set()
    for base in class_.__mro__:
        if base is class_ or "__mapper__" not in vars(base):
            yield from ((key, value) for key, value in vars(base).items() if key not in seen)
        seen.update(vars(base))


def _is_sqlmodel(class_: type) -> bool:
    return issubclass(class_, getattr(sys.modules.get("sqlmodel"), "SQLModel", ()))


def _in_sqlmodel_fields(class_: Any) -> Iterator[tuple[str, Any]]:
    """Yields each value in a field of SQLModel that could be a column, with the field's name."""
    if not _is_sqlmodel(class_):
        return
    for key, given in class_.model_fields.items():
        parts = (given, *given.metadata, *_annotated_with(given.annotation))
        # All attributes, because it is SQLModel's private matter which one keeps the column.
        for _, value in chain(*map(getmembers, parts)):
            yield key, value


def _annotated_with(annotation: Any) -> Iterator[Any]:
    """Yields the `x` in a type such as `Annotated[str, x] | None`, at any depth."""
    yield from getattr(annotation, "__metadata__", ())
    for each in get_args(annotation):
        yield from _annotated_with(each)


def check_declarations(mapper: Any) -> None:
    """Raises `ConfigError` unless a class's table claims the names that the class has declared."""
    class_ = mapper.class_
    declarations = _declared.pop(class_, {})
    # A query, such as the union of `AbstractConcreteBase`, has only copies of the tables' columns.
    if not isinstance(mapper.local_table, sa.Table | sa.Join):
        return
    for key, declaration in declarations.items():
        if not _has_reached_table(mapper, key, declaration):
            remedy = _REMEDY_IN_SQLMODEL if _is_sqlmodel(class_) else _REMEDY
            raise ConfigError(f"{class_.__name__}.{key}: this declaration is ignored. {remedy}")


def _has_reached_table(mapper: Any, key: str, declaration: _Declaration) -> bool:
    options, declared, kept_options = declaration
    if not _claim_same_names(mapper, options, kept_options):
        return False
    name = declared.name or key
    columns = [each for each in mapper.local_table.columns if name in (each.name, each.key)]
    return any(_claim_same_names(mapper, options, each.info.get(KEY)) for each in columns)


def _claim_same_names(mapper: Any, one: Any, other: Any) -> bool:
    """Compares the options of two columns. `other` is None for a plain column."""
    if other is None or (one.namespace, one.scope) != (other.namespace, other.scope):
        return False
    if one.owner != other.owner:
        primary_key = mapper.get_property_by_column(mapper.primary_key[0]).key
        if (one.owner or primary_key) != (other.owner or primary_key):
            return False
    if one.condition is other.condition:
        return True
    if one.condition is None or other.condition is None:
        return False
    return bool(one.condition(mapper.columns).compare(other.condition(mapper.columns)))
