"""Refuses a statement that would change a name without the registry, when Django compiles it.

Invariant: what makes a statement harmless is also written into the statement. A row that another
transaction changes after the check therefore keeps its name, too.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from functools import partial, wraps
from typing import Any

from django.db import models, transaction
from django.db.models.constants import OnConflict
from django.db.models.expressions import DatabaseDefault
from django.db.models.lookups import Exact, GreaterThan
from django.db.models.sql import DeleteQuery, Query, UpdateQuery, compiler
from django.db.models.sql.where import OR, WhereNode

from namestore.contrib.django import conditions, writes
from namestore.contrib.django.errors import InvalidRequest
from namestore.contrib.django.fields import UniqueNameField, fetch, fields_in_table

Fields = Sequence[UniqueNameField]

# The attribute of a compiler that has passed `_watch`.
SEEN = "namestore_seen"
# The attribute of a query with which Django deletes the rows that `pre_delete` has announced.
_ANNOUNCED = "namestore_announced"
# The database may store another value than it gets for any other column, such as a rounded one.
_EXACT = (
    *(models.BooleanField, models.IntegerField, models.CharField, models.TextField),
    *(models.UUIDField, models.ForeignKey, models.DateField, models.TimeField),
)


def guarded_fields(model: type[models.Model]) -> Fields:
    """Returns the fields whose `guarded` columns a statement on a model's table must keep."""
    return () if writes.is_bypassed() else fields_in_table(model)


def install() -> None:
    """Guards the compilers of all backends. Calling it again does nothing."""
    if hasattr(DeleteQuery, _ANNOUNCED):
        return
    _watch(compiler.SQLInsertCompiler, _insert)
    _watch(compiler.SQLUpdateCompiler, _update)
    _watch(compiler.SQLDeleteCompiler, _delete)
    _note_batches(DeleteQuery, "delete_batch")
    _note_batches(UpdateQuery, "update_batch")  # on MySQL, a cascade first clears nullable keys


def _watch(kind: Any, guard: Callable[[Any, Fields, Callable[[], Any]], Any]) -> None:
    """Wraps `as_sql` of each instance, because backends and packages replace that of the class."""
    initialise = kind.__init__

    @wraps(initialise)
    def __init__(self: Any, *args: Any, **kwargs: Any) -> None:  # noqa: N807
        initialise(self, *args, **kwargs)
        setattr(self, SEEN, True)
        model, using = self.query.model, self.connection.alias
        if guard is _delete and not writes.is_bypassed():
            _check_cascades(model, using, set())
        if guard is _update and any(guarded_fields(p) for p in self.query.related_updates):
            # The parents' tables come last, and their refusal must undo the whole update.
            self.execute_sql = transaction.atomic(using)(self.execute_sql)
        if fields := guarded_fields(model):
            original = self.as_sql

            def as_sql(*args: Any, **kwargs: Any) -> Any:
                with writes.compiling():
                    compile_it = partial(original, *args, **kwargs)
                    try:
                        return guard(self, fields, compile_it)
                    except InvalidRequest:  # only now, because asking for triggers takes a query
                        rest = [each for each in fields if not each.allows_bulk(using)]
                        if len(rest) == len(fields):
                            raise
                        return guard(self, rest, compile_it)

            self.as_sql = as_sql

    kind.__init__ = __init__


def _note_batches(kind: Any, method: str) -> None:
    original = getattr(kind, method)

    @wraps(original)
    def batch(self: Any, pk_list: Any, *args: Any, **kwargs: Any) -> Any:
        using = kwargs.get("using") or args[-1]
        setattr(self, _ANNOUNCED, writes.are_announced(self.model, pk_list, using))
        return original(self, pk_list, *args, **kwargs)

    setattr(kind, method, batch)
    setattr(kind, _ANNOUNCED, False)


def _of_other_models(fields: Fields, query: Any) -> Fields:
    return [each for each in fields if each.model is not query.model._meta.concrete_model]


# -- INSERT ---------------------------------------------------------------------------------------


def _insert(compiler: Any, fields: Fields, as_sql: Callable[[], Any]) -> Any:
    """Lets rows without names pass. It notes the values that Django reads, to judge the same."""
    query, read = compiler.query, compiler.pre_save_val
    if writes.is_saving(query.model):
        fields = _of_other_models(fields, query)
    values: dict[tuple[int, str], Any] = {}

    def note(column: Any, row: Any) -> Any:
        value = values[id(row), column.column] = read(column, row)
        return value

    compiler.pre_save_val = note
    statements = as_sql()
    given = {each.column: each for each in query.fields}
    is_upsert = query.on_conflict is OnConflict.UPDATE
    overwritten = {each.column for each in query.update_fields if is_upsert}
    for field in fields:
        for column in (each for each in field.guarded if each.column in overwritten):
            raise writes.refusal("bulk_create() with update_conflicts", column)
        generates = field.generates and given.get(field.column) is field and not query.raw
        judged: set[str] = set()
        for row in query.objs:
            own = {e: values[id(row), e.column] for e in field.guarded if e.column in given}
            label = own.get(field, ... if field.has_db_default() else None)
            if generates or label not in (None, ""):
                facts = [own.get(each, ...) for each in conditions.columns_of(field)]
                if repr(facts) not in judged and not _is_outside(field, facts, compiler):
                    raise writes.refusal("bulk_create() or another INSERT", field)
                judged.add(repr(facts))
    return statements


def _is_outside(field: UniqueNameField, facts: Sequence[Any], compiler: Any) -> bool:
    """Returns True if a new row is certainly outside the condition. `...` is an unknown value."""
    return (
        field.condition is not None
        and all(
            value is not ...
            and not hasattr(value, "resolve_expression")
            and isinstance(column, _EXACT)
            for column, value in zip(conditions.columns_of(field), facts, strict=True)
        )
        and not conditions.holds_for(field, facts, compiler.connection.alias)
    )


# -- UPDATE ---------------------------------------------------------------------------------------


def _update(compiler: Any, fields: Fields, as_sql: Callable[[], Any]) -> Any:
    """Lets a guarded column get another value only in rows that have no name, and get none."""
    query = compiler.query
    if writes.is_saving(query.model) or getattr(query, _ANNOUNCED):
        fields = _of_other_models(fields, query)
    assigned = {column.column: value for column, _, value in query.values}
    safe = query.clone()
    safe.values = []
    for column, model, given in query.values:
        guarding = [f for f in fields if any(e.column == column.column for e in f.guarded)]
        value = given
        if guarding:
            old, new = _column(column), _expression(column, given, safe)
            free = WhereNode([_is_free(each, column, assigned) for each in guarding])
            harmless = _any(free, _Same(old, new))
            if _matching(compiler, query, _not(harmless), limit=1):
                raise writes.refusal("update() or bulk_update()", column)
            safe.where = WhereNode([safe.where, harmless])
            value = models.Case(models.When(free, then=new), default=old, output_field=column)
        safe.values.append((column, model, value))
    compiler.query = safe
    return as_sql()


def _expression(column: Any, value: Any, query: Any) -> Any:
    if isinstance(value, DatabaseDefault):
        (value,) = value.get_source_expressions()
    elif hasattr(value, "prepare_database_save"):
        value = value.prepare_database_save(column)
    if not hasattr(value, "resolve_expression"):
        value = models.Value(value, output_field=column)
    return value.resolve_expression(query, allow_joins=False, for_save=True)


def _is_free(field: UniqueNameField, column: Any, assigned: dict[Any, Any]) -> Any:
    """Returns the test for the rows that have no name, whatever is assigned to the column."""
    ways: list[Any] = [_not(WhereNode())]
    if column.column != field.columns[1].column:  # an owner can be the scope of other rows' names
        if assigned.get(field.column) in (None, ""):
            ways.append(_not(_has_label(field)))
        if not any(each.column in assigned for each in conditions.columns_of(field)):
            ways.append(_not(_is_inside(field)))
    return _any(*ways)


class _Same(models.Func):
    """True if a column has exactly a value, also if that is NULL or its collation is lenient."""

    output_field = models.BooleanField()

    def as_sql(self, compiler: Any, connection: Any, *_: Any, **__: Any) -> Any:
        column, value = self.get_source_expressions()
        operator, text = {
            "mysql": ("<=>", "CAST(CONVERT({} USING utf8mb4) AS BINARY)"),
            "sqlite": ("IS", "{} COLLATE BINARY"),
        }.get(connection.vendor, ("IS NOT DISTINCT FROM", 'CAST({} AS text) COLLATE "C"'))
        target: Any = column.output_field
        form = text if isinstance(target, models.CharField | models.TextField) else "{}"
        (left, first), (right, second) = map(compiler.compile, (column, value))
        return f"({form.format(left)} {operator} {form.format(f'({right})')})", (*first, *second)


# -- DELETE ---------------------------------------------------------------------------------------


def _delete(compiler: Any, fields: Fields, as_sql: Callable[[], Any]) -> Any:
    """Lets the rows pass whose names `post_delete` will release, and rows without names."""
    query = compiler.query
    if getattr(query, _ANNOUNCED):
        fields = _of_other_models(fields, query)
    if not fields:
        return as_sql()
    named = [WhereNode([_has_label(field), _is_inside(field)]) for field in fields]
    for field, test in zip(fields, named, strict=True):
        if _matching(compiler, query, test, limit=1):
            raise writes.refusal("This deletion", field, _USE_DELETE.format(field.model.__name__))
    if compiler.single_alias and not compiler.contains_self_reference_subquery:
        safe: Any = query.clone()
    else:
        # Django would move the test into a subquery, which does not see a concurrent change.
        safe = DeleteQuery(query.model)
        safe.add_filter("pk__in", [key for (key,) in _matching(compiler, query, WhereNode())])
        del compiler.single_alias
        vars(compiler).pop("contains_self_reference_subquery", None)
    safe.where = WhereNode([safe.where, *map(_not, named)])
    compiler.query = safe
    return as_sql()


_USE_DELETE = "Call delete() on a {} or on its QuerySet, with Django's signals turned on."


def _check_cascades(model: Any, using: str, seen: set[Any]) -> None:
    """Raises an error if the database itself would delete or change names, without triggers."""
    for relation in model._meta.get_fields(include_hidden=True):
        is_reverse = isinstance(relation, models.ManyToOneRel)
        if is_reverse and relation.on_delete in _IN_DATABASE and relation not in seen:
            seen.add(relation)
            for field in guarded_fields(relation.related_model):
                field.require_valid_columns()
                if field.protected:
                    field.is_protected(using)
            _check_cascades(relation.related_model, using, seen)


# Since Django 6.1.
_IN_DATABASE: Collection[Any] = [
    getattr(models, each)
    for each in ("DB_CASCADE", "DB_SET_NULL", "DB_SET_DEFAULT")
    if hasattr(models, each)
]


# -- tests of a row, for a query of any model of its table ----------------------------------------


def _column(column: Any) -> Any:
    return column.get_col(column.model._meta.db_table)


def _has_label(field: UniqueNameField) -> Any:
    return GreaterThan(models.functions.Length(_column(field)), 0)  # for MySQL, " " equals ""


def _is_inside(field: UniqueNameField) -> Any:
    return Query(field.model).build_where(field.condition or models.Q())


def _any(*tests: Any) -> Any:
    return WhereNode(list(tests), connector=OR)


def _not(test: Any) -> Any:
    """Unlike NOT, it is true if the test is NULL."""
    return Exact(models.Case(models.When(WhereNode([test]), then=1), default=0), 0)


def _matching(compiler: Any, query: Any, test: Any, limit: int | None = None) -> Sequence[Any]:
    """Returns the primary keys of the rows that a statement matches, and that pass a test."""
    rows = query.chain(Query)
    rows.clear_ordering(force=True)
    rows.clear_limits()
    rows.select_for_update = False
    rows.where = WhereNode([rows.where, test])
    found: Any = models.QuerySet(query.model, rows, compiler.connection.alias)
    return fetch(found.values_list("pk")[:limit])
