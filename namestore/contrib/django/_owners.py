"""Finds the owners that an erasure needs, before a deletion takes their rows."""

from collections import defaultdict
from collections.abc import Container, Iterable, Iterator
from itertools import batched
from typing import Any, NamedTuple

from django.db import connections, models, router
from django.db.models.deletion import Collector, get_candidate_relations_to_delete
from django.db.models.expressions import RawSQL

from namestore.contrib._claims._owners import KEYS_AT_ONCE, Use, as_owners
from namestore.contrib._claims._triggers import protected_owners
from namestore.contrib.django._connections import ClaimingConnection
from namestore.contrib.django._errors import InvalidRequest
from namestore.contrib.django.fields import all_rows, fetch, identity_path, name_fields, table_name

_DB_CASCADE = getattr(models, "DB_CASCADE", None)  # since Django 6.1


class _OwnerColumn(NamedTuple):
    """A column that identifies the rows of a model. `value` selects it in `values_list`."""

    use: Use
    model: type[models.Model]
    value: str | RawSQL
    prefix: str = ""


def owners_of(row: models.Model, *, using: str | None = None) -> list[str]:
    """Returns the registry's owners of a row, and then of the rows that `row.delete()` deletes.

    Call it before the deletion, and erase these owners afterwards. It only reads the database.

    It includes rows that have no name now, and columns that `protect` guards, with their prefixes.
    It also includes a deleted row's key that is the scope of names, if it is a UUID or has a
    prefix. It leaves out an owner that is a foreign key to a row that stays.

    It cannot see rows in other databases, or rows that are deleted by a signal's receiver, by your
    own `delete` method, or by a trigger or a cascade that the models do not declare.

    Args:
        row: A saved instance, such as a user.
        using: The alias of its database, as for `delete`.

    Raises:
        InvalidRequest: The instance has no row.
        django.db.models.ProtectedError: As for `delete`, and likewise `RestrictedError`.
    """
    model = row._meta.model
    using = using or router.db_for_write(model, instance=row)
    if not fetch(all_rows(model, using).filter(pk=row.pk).values_list("pk")):
        raise InvalidRequest(
            f"this {model.__name__} has no row in the database {using!r}; call owners_of before "
            "you delete it."
        )
    columns = sorted(_owner_columns(model, using), key=lambda each: each.use)
    owners: list[str] = []
    for column in columns:
        if isinstance(row, column.model):
            owners += _read(column, [getattr(row, column.model._meta.pk.attname)], using)
    deleted = _deleted_keys(row, {column.model for column in columns}, using)
    for column in columns:
        owners += _read(column, deleted[column.model], using)
    return list(dict.fromkeys(owners))


class _CollectorWithDatabaseCascades(Collector):
    """Also collects the rows that `DB_CASCADE` deletes.

    `force_collection` does that, but by itself it loads every deleted row, such as all of a user's
    log. This keeps Django's shortcut for the tables at which a deletion ends.
    """

    def __init__(self, using: str, origin: models.Model) -> None:
        options: dict[str, Any] = {"force_collection": True}
        super().__init__(using, origin, **options)

    def can_fast_delete(self, objs: Any, from_field: Any = None) -> bool:
        """Returns True if no further row is deleted with a model's or a query's rows."""
        if from_field and from_field.remote_field.on_delete is _DB_CASCADE:
            from_field = None  # Django's test accepts only a key with CASCADE, or no key
        if not Collector(self.using).can_fast_delete(objs, from_field):
            return False
        model = objs.model if isinstance(objs, models.QuerySet) else objs
        relations: Iterable[Any] = get_candidate_relations_to_delete(model._meta)
        return all(each.field.remote_field.on_delete is not _DB_CASCADE for each in relations)


def _deleted_keys(
    row: models.Model, wanted: Container[type[models.Model]], using: str
) -> defaultdict[Any, list[Any]]:
    """Returns the primary keys of the rows that a deletion takes, for each wanted concrete model.

    Django's collector is private. If one of these parts changes, this fails with an error.
    """
    kind = _CollectorWithDatabaseCascades if _DB_CASCADE else Collector
    collector: Any = kind(using, origin=row)
    collector.collect([row])
    keys = defaultdict(list)
    for instances in collector.data.values():
        for instance in instances:
            if instance._meta.concrete_model in wanted:
                keys[instance._meta.concrete_model].append(instance.pk)
    for rows in collector.fast_deletes:  # queries whose rows Django would delete without loading
        if rows.model._meta.concrete_model in wanted:
            keys[rows.model._meta.concrete_model] += rows.values_list("pk", flat=True)
    return keys


def _owner_columns(any_model: type[models.Model], using: str) -> Iterator[_OwnerColumn]:
    """Yields the columns of all models that fields or triggers use as owners or scopes."""
    protected = protected_owners(ClaimingConnection(using))
    for model in any_model._meta.apps.get_models():
        if model._meta.proxy:
            continue
        for field in name_fields(model):
            field.require_valid_columns()
            owner, *scopes = field.columns[1:]
            if owner.is_relation:
                yield _OwnerColumn(Use.REFERRED_OWNER, *_referred_identity(owner))
            else:
                yield _OwnerColumn(Use.OWNER, model, owner.attname)
            for scope in scopes:
                if scope.is_relation:
                    yield _OwnerColumn(Use.REFERRED_SCOPE, *_referred_identity(scope))

        keys = {each.column: each for each in model._meta.local_concrete_fields if each.is_relation}
        for owner, prefix, scope, scope_prefix in protected.get(table_name(model), ()):
            if owner in keys:
                yield _as_text(Use.REFERRED_OWNER, *_referred_column(keys[owner]), prefix, using)
            else:
                yield _as_text(Use.OWNER, model, owner, prefix, using)
            if scope in keys:
                referred = _referred_column(keys[scope])
                yield _as_text(Use.REFERRED_SCOPE, *referred, scope_prefix, using)


def _referred_identity(key: Any) -> tuple[type[models.Model], str]:
    """Returns the model and the lookup of the value that a foreign key gives to a field's names."""
    _, is_related, path = identity_path(key).partition("__")
    if is_related:
        return key.related_model._meta.concrete_model, path
    target = _final_target(key)
    return target.model, target.attname


def _referred_column(key: Any) -> tuple[type[models.Model], str]:
    """Returns the model and the column whose value a foreign key repeats."""
    target = _final_target(key)
    return target.model, target.column


def _final_target(field: Any) -> Any:
    while field.is_relation:
        field = field.target_field
    return field


def _as_text(
    use: Use, model: type[models.Model], column: str, prefix: str, using: str
) -> _OwnerColumn:
    """Describes a column as triggers read it. The model may convert its values, or lack it."""
    quoted = connections[using].ops.quote_name(column).replace("%", "%%")
    text = RawSQL(f"concat({quoted})", (), models.TextField())  # noqa: S611
    return _OwnerColumn(use, model, text, prefix)


def _read(column: _OwnerColumn, keys: Iterable[Any], using: str) -> Iterator[str]:
    """Yields the owners that a column has in the rows with some primary keys."""
    for some in batched(keys, KEYS_AT_ONCE, strict=False):
        rows = all_rows(column.model, using).filter(pk__in=some).values_list(column.value)
        yield from as_owners((value for (value,) in fetch(rows)), column.use, column.prefix)
