"""Connects the writes of a model to the registry, and refuses those that would bypass it.

Invariants: a claim and the write of its row share one savepoint. The old name is read from the row
under its lock, because an instance can be out of date. The row is read again after the write: a
name changes only if the row did.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from functools import partial
from typing import TYPE_CHECKING, Any

from django.db import connections
from django.db.models import Field, ForeignObjectRel, Model
from django.db.models.signals import post_delete, pre_delete
from django.db.models.sql import UpdateQuery

from namestore.claims import lock_sqlite
from namestore.claims._columns import claim_columns
from namestore.contrib.django.connections import Database
from namestore.contrib.django.errors import InvalidRequest

if TYPE_CHECKING:
    from namestore.contrib.django.fields import Row, UniqueNameField

# Returns the fields with names in a model's own table. Packages can add some at any time.
Fields = Callable[[], Sequence["UniqueNameField"]]

# The attribute of an instance's `_state` with the names that its row had before a deletion.
_HELD = "namestore_held"
# The attribute of a guarded column with the column itself, and the hooks that `guard` replaced.
_GUARD = "namestore_guard"

_ADVICE = (
    "Call save() for each row, or use namestore.contrib.django.bypass() and then run manage.py "
    "namestore_reconcile --fix."
)

_is_bypassed = ContextVar("namestore_is_bypassed", default=False)
# The model whose row `save()` is writing, after it has claimed the names.
_claimed: ContextVar[type[Model] | None] = ContextVar("namestore_claimed", default=None)


@contextmanager
def bypass() -> Iterator[None]:
    """Allows bulk operations in a `with` block. Saves and deletions skip the registry there, too.

    The names of such rows are not protected until you run `manage.py namestore_reconcile --fix`.
    The block applies only to this thread or task.
    """
    token = _is_bypassed.set(True)
    try:
        yield
    finally:
        _is_bypassed.reset(token)


def refuse_unless_bypassed(field: Field[Any, Any], operation: str, advice: str = _ADVICE) -> None:
    """Raises `InvalidRequest`, unless `save()` or `bypass()` allows the write."""
    if not _is_bypassed.get() and _claimed.get() is not field.model:
        raise InvalidRequest(f"{operation} would write {field} without namestore. {advice}")


def _subclasses(model: type[Model]) -> Iterator[type[Model]]:
    """Yields the proxies and the children of a model, at any depth."""
    for each in model.__subclasses__():
        yield each
        yield from _subclasses(each)


def connect(model: type[Model], fields: Fields) -> None:
    """Makes a model's writes go through the registry. Call it again after adding a field."""
    for sender in (model, *_subclasses(model)):
        if sender._meta.concrete_model is model._meta.concrete_model:
            _watch_deletions(sender, fields)
    if not model._meta.proxy:
        if not hasattr(vars(model).get("_save_table"), "claims_names"):
            _wrap_save(model, fields)
        for field in fields():
            for column in field.guarded:
                guard(column, is_name=column is field)


def _watch_deletions(model: type[Model], fields: Fields) -> None:
    """Reads the names of a row before its deletion, and gives them up if the row is gone then.

    The signals prove nothing: packages send them for rows that stay, and a trigger can keep a row.
    Django itself sends them inside its transaction.
    """

    def is_deletion(using: str | None) -> bool:
        return using is not None and connections[using].in_atomic_block and not _is_bypassed.get()

    def before(instance: Model, using: Any = None, **_: Any) -> None:
        if is_deletion(using):
            rows = zip(fields(), _locked_rows(instance, fields(), using), strict=True)
            held = {field.name: field.holding(row, using) for field, row in rows}
            vars(instance._state)[_HELD] = held

    def after(instance: Model, using: Any = None, **_: Any) -> None:
        held = vars(instance._state).pop(_HELD, {})
        for field in fields() if is_deletion(using) else ():
            if held.get(field.name) and field.stored(instance, using) is None:
                field.release(Database(using), *held[field.name])

    # With a receiver, Django also loads the rows of cascades and of `QuerySet.delete`.
    pre_delete.connect(before, sender=model, weak=False, dispatch_uid=_HELD)
    post_delete.connect(after, sender=model, weak=False, dispatch_uid=_HELD)


def _wrap_save(model: type[Model], fields: Fields) -> None:
    """Wraps `Model._save_table`, the only method that every save passes, including `loaddata`.

    It runs between the signals `pre_save` and `post_save`, once for each table of the instance.
    """
    own = vars(model).get("_save_table")

    def _save_table(
        self: Model,
        raw: bool = False,
        cls: type[Model] | None = None,
        force_insert: bool = False,
        force_update: bool = False,
        using: str = "",
        update_fields: frozenset[str] | None = None,
    ) -> Any:
        inherited: Any = super(model, self)
        write = own.__get__(self) if own else inherited._save_table
        changing = [field for field in fields() if field.is_written(update_fields)]
        if cls is not model or not changing or _is_bypassed.get():
            return write(raw, cls, force_insert, force_update, using, update_fields)
        for field in changing:
            field.require_valid_columns()
        key: Any = model._meta.pk
        if key.concrete and getattr(self, key.attname) is None:  # Django does this after the claim
            setattr(self, key.attname, key.get_pk_value_on_save(self))
        database = Database(using)
        before = {field: field.value_from_object(self) for field in changing}
        try:
            with database.atomic():
                rows = (
                    [None] * len(changing) if force_insert else _locked_rows(self, changing, using)
                )
                plans = [
                    field.plan(database, self, old, using, update_fields, generates=not raw)
                    for field, old in zip(changing, rows, strict=True)
                ]
                granted = claim_columns([renaming for _, renaming in plans])
                # If another transaction creates the row meanwhile, do not overwrite its name.
                inserts = rows[0] is None and not (force_update or update_fields)
                token = _claimed.set(model)
                try:
                    updated = write(raw, cls, inserts, force_update, using, update_fields)
                finally:
                    _claimed.reset(token)
                for field, (row, _), label in zip(changing, plans, granted, strict=True):
                    field.check_written(self, row._replace(label=label or row.label), using)
                return updated
        except Exception:
            for field, value in before.items():  # a generated slug was not the author's choice
                setattr(self, field.attname, value)
            database.finish_if_ended()
            raise

    _save_table.claims_names = True  # type: ignore[attr-defined]
    model._save_table = _save_table  # type: ignore[attr-defined]


def _locked_rows(
    instance: Model, fields: Sequence[UniqueNameField], using: str
) -> Sequence[Row | None]:
    """Locks the instance's row until the transaction ends. Returns its values for each field."""
    lock_sqlite(Database(using))
    return [field.stored(instance, using, lock=True) for field in fields]


def is_guarded(column: Any) -> bool:
    """Returns True if `guard` has seen the column itself, and not only the original of a copy."""
    return hasattr(column, _GUARD) and getattr(column, _GUARD)[0] is column


def unguard_copies(model: type[Model]) -> None:
    """Removes the guards that came along when a package copied columns into a new model."""
    for column in model._meta.local_fields:
        if hasattr(column, _GUARD) and not is_guarded(column):
            _, hooks = vars(column).pop(_GUARD)
            for hook in hooks:
                delattr(column, hook)


def guard(column: Any, *, is_name: bool) -> None:
    """Refuses to write one of a field's `guarded` columns outside `save()`, from any manager."""
    if is_guarded(column):
        return
    # Django 6.1 replaces the first with the second.
    placeholder = getattr(column, "get_placeholder", lambda *_: "%s")
    placeholder_sql = getattr(column, "get_placeholder_sql", _placeholder_sql)
    prepare = column.get_db_prep_save

    def compiling(original: Any, value: Any, compiler: Any, connection: Any) -> Any:
        if isinstance(compiler.query, UpdateQuery):
            refuse_unless_bypassed(column, "update() or bulk_update()")
        return original(value, compiler, connection)

    def preparing(value: Any, connection: Any) -> Any:
        """Sees each INSERT, and packages that build their own SQL, such as django-pgbulk."""
        # It also gets the defaults of migrations, and values that only identify a row.
        is_migration = column.model.__module__ == "__fake__"
        is_key = (column.primary_key and not is_name) or _is_referenced(column)
        if value and not (is_migration or is_key):
            refuse_unless_bypassed(column, "This operation")
        return prepare(value, connection)

    hooks = {
        "get_placeholder": partial(compiling, placeholder),
        "get_placeholder_sql": partial(compiling, placeholder_sql),
        "get_db_prep_save": preparing,
    }
    vars(column).update(hooks, **{_GUARD: (column, hooks)})


def _placeholder_sql(value: Any, compiler: Any, _connection: Any) -> Any:
    return compiler.compile(value) if hasattr(value, "as_sql") else ("%s", [value])


def _is_referenced(column: Any) -> bool:
    """Returns True if a foreign key refers to the column. It lets the column prepare its values."""
    return any(
        column in getattr(other.field, "foreign_related_fields", ())
        for model in (column.model, *_subclasses(column.model))
        for other in model._meta.get_fields(include_hidden=True)
        if isinstance(other, ForeignObjectRel)
    )
