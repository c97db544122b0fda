"""Tells which rows the database deletes together with the rows that they refer to.

A migration has added `ON DELETE CASCADE` to the posts' foreign key. The model still lacks
`ondelete`, and only says `passive_deletes`. That can also stand for `SET NULL`, after which the
posts live on. So unless the model declares the cascade, the database's catalogue decides.
"""

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator
from functools import cache
from typing import Any, NamedTuple

import sqlalchemy as sa
from sqlalchemy import orm

# SQLAlchemy's reflection lacks the action of a key that SQLite has in the definition of its column.
_CASCADES_IN_SQLITE = """
    SELECT id, "table", "from" FROM pragma_foreign_key_list(?, ?)
    WHERE on_delete = 'CASCADE' AND (SELECT foreign_keys FROM pragma_foreign_keys)"""


class Reference(NamedTuple):
    """The columns by which a child, such as a post, refers to its parent's columns."""

    parents: tuple[sa.Column[Any], ...]
    children: tuple[sa.Column[Any], ...]

    @classmethod
    def of(cls, pairs: Iterable[tuple[Any, Any]]) -> Reference:
        """Returns the reference for pairs of a parent's and a child's column, in any order."""
        parents, children = zip(*sorted(pairs, key=lambda pair: pair[1].name), strict=True)
        return cls(parents, children)


class Cascades:
    """The cascades of one connection's database, between the tables that some models know."""

    def __init__(self, connection: sa.Connection, mappers: Iterable[orm.Mapper[Any]]) -> None:
        self._connection = connection
        self._inspector = sa.inspect(connection)
        self._keys_in = cache(self._cascading_keys)
        # With `foreign()`, a relationship works without a `ForeignKey` in the model.
        self._passive = [each for mapper in mappers for each in _references(mapper, passive=True)]

    def to(self, parent: sa.Table, handled: Collection[Reference]) -> Iterator[Reference]:
        """Yields the references whose children the database deletes with a row of `parent`.

        Args:
            parent: The table of the deleted row.
            handled: References that a flush has cleared by then; see `handled_by_flush`.
        """
        is_declared = {each: False for each in self._passive if each.parents[0].table is parent}
        for table in parent.metadata.tables.values():
            for key in table.foreign_key_constraints:
                if key.referred_table is parent:
                    reference = Reference.of((each.column, each.parent) for each in key.elements)
                    is_declared[reference] = (key.ondelete or "").upper() == "CASCADE"
        for reference in is_declared:
            if is_declared[reference] or (reference not in handled and self._cascades(reference)):
                yield reference

    def _cascades(self, reference: Reference) -> bool:
        """Returns True if the database has the reference as a key with `ON DELETE CASCADE`."""
        parent, child = reference.parents[0].table, reference.children[0].table
        wanted = _key(parent.name, (each.name for each in reference.children))
        return wanted in self._keys_in(child)

    def _cascading_keys(self, child: sa.Table) -> set[object]:
        """Reads the keys with `ON DELETE CASCADE` of a table. A missing table has no keys."""
        schema = self._connection.schema_for_object(child)
        if self._connection.dialect.name == "sqlite":
            columns = defaultdict(list)
            rows = self._connection.exec_driver_sql(_CASCADES_IN_SQLITE, (child.name, schema))
            for number, parent, column in rows:
                columns[number, parent].append(column)
            return {_key(parent, names) for (_, parent), names in columns.items()}
        found = self._inspector.get_multi_foreign_keys(schema, filter_names=[child.name])
        return {
            _key(key["referred_table"], key["constrained_columns"])
            for keys in found.values()
            for key in keys
            if key.get("options", {}).get("ondelete") == "CASCADE"
        }


def handled_by_flush(mapper: orm.Mapper[Any]) -> list[Reference]:
    """Returns the references whose children a flush deletes or detaches before an instance.

    The database then finds no child to delete. A detached child lives on, and keeps its names.
    """
    return list(_references(mapper, passive=False))


def _references(mapper: orm.Mapper[Any], *, passive: bool) -> Iterator[Reference]:
    """Yields the references of a model's children, with or without `passive_deletes`."""
    for relationship in mapper.relationships:
        has_children = relationship.direction is orm.ONETOMANY and not relationship.viewonly
        if has_children and bool(relationship.passive_deletes) == passive:
            yield Reference.of(relationship.synchronize_pairs)


def _key(parent: str, columns: Iterable[str]) -> object:
    """Identifies a foreign key of a table. SQLite and MySQL ignore the case of a model's names."""
    return parent.lower(), frozenset(each.lower() for each in columns)
