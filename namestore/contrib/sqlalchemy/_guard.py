"""Refuses a statement that would change a name outside a flush, by the statement's structure.

`approve` sees a statement before it is compiled, and notes it if it changes no name. `refuse_bulk`
refuses every other statement that writes a guarded column, also inside lambdas and CTEs.

Invariant: what makes a statement harmless is also written into the statement. A row that another
transaction changes after the check therefore keeps its name, too.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from typing import Any

import sqlalchemy as sa
from sqlalchemy.dialects import mysql
from sqlalchemy.sql import compiler, visitors

from namestore.claims._catalogue import Catalogue, TableName
from namestore.contrib.sqlalchemy._columns import (
    Field,
    check_cascades,
    column_names,
    fields_named,
    protected_below,
)
from namestore.contrib.sqlalchemy._connection import KEY, Connection
from namestore.contrib.sqlalchemy._errors import InvalidRequest
from namestore.contrib.sqlalchemy._flushes import Work
from namestore.contrib.sqlalchemy._triggers import is_protected
from namestore.errors import ConfigError

Parameters = Sequence[Mapping[str, Any]]

# The key in a connection's `info` of the statement that `approve` has passed last.
_APPROVED = "namestore_approved"
# Stands for a value that only the database knows.
_UNKNOWN: Any = sa.literal_column("?")
# The database may store another value than it gets for any other type, such as a rounded one.
_EXACT = (sa.Boolean, sa.Integer, sa.String, sa.Uuid, sa.Date, sa.DateTime, sa.Time)


def guarded_fields(connection: sa.Connection, table: Any) -> list[Field]:
    """Returns the fields whose `guarded` columns a statement on a table must keep."""
    named = fields_named(table)
    declared = [own for own in named if table in {each.table for each in own.guarded}]
    work: Work | None = connection.info.get(KEY)
    if work is not None and any(own.mapper.base_mapper is work.writing for own in declared):
        return []
    return declared or [own for own in named if _can_stand_for(table, own)]


def require_known_statements() -> None:
    """Raises `ConfigError` if SQLAlchemy keeps the values of a statement in an unknown way."""
    table = sa.table("probe", sa.column("a"))
    try:
        seen = [
            _values(table.update().values(a=1)),
            _values(table.update().ordered_values(("a", 1))),
            *_new_rows(table.insert().values([{"a": 1}, {"a": 2}]), [{}]),
            *_new_rows(table.insert().from_select(["a"], sa.select(1)), [{}]),
        ]
    except AttributeError:
        seen = []
    if [len(each) for each in seen] != [1] * 5:
        raise ConfigError(
            f"namestore cannot protect names on SQLAlchemy {sa.__version__}, because its "
            "statements have changed; upgrade namestore, or use the earlier SQLAlchemy"
        )


# -- refusing -------------------------------------------------------------------------------------


def refuse_bulk(
    connection: sa.Connection, _cursor: Any, _sql: str, _given: Any, context: Any, _many: bool
) -> None:
    """Listens to `before_cursor_execute`."""
    compiled: Any = context.compiled
    if not isinstance(compiled, compiler.SQLCompiler):
        return
    root: Any = compiled.statement  # it has the structure of the invoked one, but other values
    invoked, ctes = context.invoked_statement, compiled.ctes
    if not (root.is_dml or context.is_crud or ctes is not None):
        return
    parts = (each for part in (root, *(ctes or ())) for each in visitors.iterate(part))
    for statement in (each for each in parts if isinstance(each, sa.UpdateBase)):
        if not statement.is_insert:
            for table in _tables(statement.table):
                check_cascades(table)
                for own in protected_below(table, is_deletion=statement.is_delete):
                    _require_triggers(own, connection, context)
        if statement is root and invoked is not None and invoked is connection.info.get(_APPROVED):
            continue
        for table, written in _written(statement, compiled.column_keys or ()):
            for own in guarded_fields(connection, table):
                is_written = written is None or written & _names_in(table, own)
                if is_written and not _allows_bulk(own, connection, table, context):
                    raise InvalidRequest(
                        f"this statement would change {own.title} without the registry; use "
                        "session.add_all() and session.delete(), or assign to the attribute"
                    )


def _allows_bulk(own: Field, connection: sa.Connection, table: Any, context: Any) -> bool:
    """Returns True if the column is protected in the schema that the statement writes."""
    return is_protected(own, connection, _schema_of(table, context)) or own.options.protected


def _require_triggers(own: Field, connection: sa.Connection, context: Any) -> None:
    """Raises `ConfigError` unless a column with `protected=True` has its triggers, or no table."""
    table = own.columns[0].table
    schema = _schema_of(table, context)
    if Catalogue(Connection(connection)).find(TableName(schema, table.name)):
        is_protected(own, connection, schema)


def _schema_of(table: Any, context: Any) -> str:
    schemas = context.execution_options.get("schema_translate_map") or {}
    is_translated = isinstance(table, sa.Table) and table.schema in schemas
    return (schemas[table.schema] if is_translated else table.schema) or ""


def _written(statement: Any, keys: Sequence[str]) -> Iterator[tuple[Any, set[str] | None]]:
    """Yields the tables that a statement writes, with the columns in lower case. None: all."""
    target = statement.table
    if not statement.is_update:
        yield from ((table, None) for table in _tables(target))
        return
    for key in (*_values(statement), *keys, *_with_onupdate(target)):
        for part in [key] if isinstance(key, str) else visitors.iterate(key):
            if isinstance(part, sa.TextClause) or getattr(part, "is_literal", False):
                yield from ((table, None) for table in _tables(target))
            elif isinstance(part, str | sa.ColumnClause):
                # SQLAlchemy looks the key up in the target, but MySQL can assign to any table.
                name = part if isinstance(part, str) else part.key
                columns = [each for each in target.c if each.key == name]
                for column in columns if isinstance(part, str) else (*columns, part):
                    tables = _tables(target if column.table is None else column.table)
                    yield from ((table, {column.name.lower()}) for table in tables)


def _values(statement: Any) -> dict[Any, Any]:
    """Returns the values by their columns or keys. Before 2.1, ordered ones are kept apart."""
    return dict(getattr(statement, "_ordered_values", None) or statement._values or {})


def _with_onupdate(target: Any) -> list[Any]:
    return [each for each in target.c if each.onupdate is not None]


def _tables(clause: Any) -> set[Any]:
    return {each for each in visitors.iterate(clause) if isinstance(each, sa.TableClause)}


def _names_in(table: Any, own: Field) -> set[str]:
    """Returns the `guarded` columns in a table, in lower case. A subclass has several tables."""
    return {each.name.lower() for each in own.guarded if _is_in(table, each)}


def _is_in(table: Any, column: Any) -> bool:
    return bool(column.table.name.lower() == table.name.lower())


def _can_stand_for(table: Any, own: Field) -> bool:
    """Returns True if a `table()` or another `Table` with the same name may be that of a field."""
    key = column_names(table.primary_key)
    mine = next(each for each in own.guarded if _is_in(table, each))
    # Only a complete description, as from reflection, can show that the table is another one.
    is_alike = not key or (
        key == column_names(mine.table.primary_key) and mine.name in column_names(table.c)
    )
    return is_alike and (
        table.schema == mine.table.schema or None in (table.schema, mine.table.schema)
    )


# -- approving ------------------------------------------------------------------------------------


def approve(connection: sa.Connection, statement: Any, many: Any, one: Any, options: Any) -> Any:
    """Listens to `before_execute`. Returns the statement to run, with its parameters."""
    if isinstance(statement, sa.UpdateBase):
        target: Any = statement.table
        table = target.element if isinstance(target, sa.Alias) else target
        if isinstance(table, sa.TableClause) and (fields := guarded_fields(connection, table)):
            check = _Check(connection, statement, table, fields, many or [one], options)
            kinds = statement.is_insert, statement.is_update
            safe = check.insert() if kinds[0] else check.update() if kinds[1] else check.delete()
            connection.info[_APPROVED] = safe
            return statement if safe is None else safe, many, one
    return statement, many, one


class _Check:
    """A statement on one table. A method returns it in a form that changes no name, or None."""

    def __init__(
        self,
        connection: sa.Connection,
        statement: Any,
        table: Any,
        fields: Sequence[Field],
        parameters: Parameters,
        options: Mapping[str, Any],
    ) -> None:
        self._connection, self._statement, self._table = connection, statement, table
        schemas = {"schema_translate_map": options.get("schema_translate_map")}
        self._run = partial(connection.execute, execution_options=schemas)
        self._fields, self._parameters = fields, parameters

    def insert(self) -> Any:
        """Lets rows without names pass, unless they can replace or change other rows' names."""
        statement = self._statement
        clause = statement._post_values_clause
        attribute = {"on_conflict_do_update": "update_values_to_set"}
        attribute |= {"on_duplicate_key_update": "update"}
        kind = "on_conflict_do_nothing" if clause is None else clause.__visit_name__
        if statement._prefixes or kind not in (*attribute, "on_conflict_do_nothing"):
            return None  # such as OR REPLACE
        for key in dict(getattr(clause, attribute[kind])) if kind in attribute else ():
            if (column := self._column_for(key)) is None or self._guarding(column):
                return None
        for row in _new_rows(statement, self._parameters):
            values = {self._column_for(key): value for key, value in row.items()}
            if None in values or not all(self._has_no_name(own, values) for own in self._fields):
                return None
        return statement

    def _has_no_name(self, own: Field, values: dict[Any, Any]) -> bool:
        def value(column: Any) -> Any:
            mine = self._mine(column)
            if mine is not None and mine in values:
                return values[mine]
            default = None if mine is None else mine.default
            if default is not None:
                return default.arg if default.is_scalar else _UNKNOWN
            return None if _is_in(self._table, column) and not column.server_default else _UNKNOWN

        if own.options.populate_from is None and _is_empty(value(own.columns[0])):
            return True
        facts = [value(each) for each in own.facts]
        is_certain = all(isinstance(each.type, _EXACT) for each in own.facts) and not any(
            isinstance(each, sa.ClauseElement) or hasattr(each, "__clause_element__")
            for each in facts
        )
        return is_certain and not own.is_inside(self._connection, facts, None)

    def update(self) -> Any:
        """Lets a guarded column get another value only in rows that have no name, and get none."""
        statement, given = self._statement, self._parameters[0]
        assigned = {self._column_for(key): (key, each) for key, each in _values(statement).items()}
        for column in (each for each in statement.table.c if each.key in given):
            key, value = assigned.get(column, (column, sa.literal(None)))
            if isinstance(value, sa.BindParameter) and value.unique:  # the parameter replaces it
                assigned[column] = key, sa.bindparam(column.key, type_=column.type)
        guarded = [each for each in assigned if each is not None and self._guarding(each)]
        if not guarded or None in assigned or any(map(self._guarding, _with_onupdate(self._table))):
            return None
        values, tests = {}, []
        for column in guarded:
            key, value = assigned[column]
            new = sa.type_coerce(value, column.type)
            free = sa.and_(*(self._free(own, column, assigned) for own in self._guarding(column)))
            tests.append(sa.or_(free, self._same(column, new)))
            values[key] = sa.case((free, new), else_=column)
        try:
            return self._only_if(sa.and_(*tests), statement.values(values))
        except sa.exc.InvalidRequestError:  # ordered values cannot be replaced
            return None

    def _free(self, own: Field, column: Any, assigned: dict[Any, Any]) -> Any:
        """Returns the test for the rows that have no name, whatever is assigned to the column."""
        ways: list[Any] = [sa.false()]
        if column is not self._mine(own.columns[1]):  # an owner can be the scope of other names
            label = assigned.get(self._mine(own.columns[0]))
            if label is None or all(_is_empty(_plain(label[1], e)) for e in self._parameters):
                ways.append(_not(self._has_label(own)))
            if not any(self._mine(each) in assigned for each in own.facts):
                ways.append(_not(self._is_inside(own)))
        return sa.or_(*ways)

    def _same(self, column: Any, value: Any) -> Any:
        """Compares exactly, also if the column's collation is lenient."""
        sides, kind = (column, value), getattr(column.type, "impl_instance", column.type)
        left: Any
        right: Any
        if isinstance(kind, sa.String | sa.types.NullType):
            if self._connection.dialect.name in ("mysql", "mariadb"):
                text = mysql.CHAR(charset="utf8mb4")
                left, right = (sa.cast(sa.cast(each, text), sa.BINARY) for each in sides)
            else:
                exact = "BINARY" if self._connection.dialect.name == "sqlite" else "C"
                left, right = (sa.cast(each, sa.Text).collate(exact) for each in sides)
            return left.is_not_distinct_from(right)
        return column.is_not_distinct_from(value)

    def delete(self) -> Any:
        """Lets rows without names pass."""
        named = (sa.and_(self._has_label(own), self._is_inside(own)) for own in self._fields)
        return self._only_if(_not(sa.or_(*named)), self._statement)

    def _only_if(self, test: Any, statement: Any) -> Any:
        """Returns the statement with a further test, or None if a row that it matches fails it."""
        query = sa.select(1).select_from(statement.table).where(_not(test)).limit(1)
        if statement.whereclause is not None:
            query = query.where(statement.whereclause)
        if any(isinstance(each, sa.UpdateBase) for each in visitors.iterate(query)):
            return None  # the query would run a CTE that writes
        if any(self._run(query, each).first() for each in self._parameters):
            return None
        return statement.where(test)

    def _has_label(self, own: Field) -> Any:
        label = self._mine(own.columns[0])
        return sa.true() if label is None else sa.func.length(sa.cast(label, sa.Text)) > 0

    def _is_inside(self, own: Field) -> Any:
        facts = [self._mine(each) for each in own.facts]
        is_unknown = any(each is None for each in facts)
        return sa.true() if own.condition is None or is_unknown else own.condition.over(facts)

    def _guarding(self, column: Any) -> list[Field]:
        return [own for own in self._fields if column.name.lower() in _names_in(self._table, own)]

    def _mine(self, column: Any) -> Any:
        """Returns the statement's column for one of a field. None: its table does not show it."""
        same = (
            each for each in self._statement.table.c if each.name.lower() == column.name.lower()
        )
        return next(same, None) if _is_in(self._table, column) else None

    def _column_for(self, key: Any) -> Any:
        """Returns the statement's column for a key of its values. None: it is anything else."""
        target = self._statement.table
        if isinstance(key, sa.ColumnClause) and key.table in (target, None):
            key = key.key
        return target.c.get(key) if isinstance(key, str) else None


def _new_rows(statement: Any, parameters: Parameters) -> Iterator[dict[Any, Any]]:
    """Yields the values of each row of an INSERT, by their columns or keys."""
    rows = [row for batch in statement._multi_values for row in batch]
    if statement.select is not None:
        rows = [dict.fromkeys(statement._select_names, _UNKNOWN)]
    for given in parameters:
        for row in rows or [_values(statement)]:
            pairs = (
                row.items()
                if isinstance(row, Mapping)
                else zip(statement.table.c, row, strict=False)
            )
            values = {key: _plain(value, given) for key, value in pairs}
            if rows and given:  # parameters can replace values under names that SQLAlchemy makes
                values = dict.fromkeys(values, _UNKNOWN)
            own = {getattr(key, "key", key): key for key in values}
            for key in given.keys() & statement.table.c.keys():
                values[own.get(key, key)] = _UNKNOWN if key in own else given[key]
            yield values


def _plain(value: Any, given: Mapping[str, Any]) -> Any:
    """Returns the Python value of a parameter, and any other expression as it is."""
    if isinstance(value, sa.BindParameter) and value.callable is None:
        return given.get(value.key, value.value)
    return None if isinstance(value, sa.Null) else value


def _is_empty(value: Any) -> bool:
    return value is None or (isinstance(value, str) and not value)


def _not(test: Any) -> Any:
    """Unlike NOT, it is true if the test is NULL."""
    return sa.case((test, 1), else_=0) == 0
