"""The condition of a field: which rows have a name in the registry.

Invariant: only the database evaluates a condition, so it means the same for a save, for reconciling
and for the table's index.
"""

from collections.abc import Iterator, Sequence
from typing import Any

from django.core.exceptions import EmptyResultSet, FieldError, FullResultSet, ValidationError
from django.db import connections, models
from django.db.backends.utils import truncate_name
from django.db.models import expressions, functions
from django.db.models.sql import Query
from django.db.models.sql.where import WhereNode

# What gives the same result for the same row. Any other function may read the clock or a table.
_STABLE = (
    WhereNode,
    models.Lookup,
    models.Transform,
    models.Value,
    models.ExpressionWrapper,
    expressions.Col,
    expressions.CombinedExpression,
    expressions.ExpressionList,
    functions.Coalesce,
)
# PostgreSQL's limit; MySQL's is 64.
_NAME_CHARS_MAX = 63


class PartialUniqueConstraint(models.UniqueConstraint):
    """The unique index that a field with a `condition` adds to its model. Migrations refer to it.

    MySQL and MariaDB have no such index, and leave it out.
    """

    def create_sql(self, model: Any, schema_editor: Any) -> Any:
        """Returns a statement in any case: for a table with a `db_default`, Django runs a None."""
        return super().create_sql(model, schema_editor) or "DO 0"

    def deconstruct(self) -> Any:
        """Returns the arguments for migrations, with the public name."""
        _, args, kwargs = super().deconstruct()
        return "namestore.contrib.django.fields.PartialUniqueConstraint", args, kwargs


def columns_of(field: Any) -> list[Any]:
    """Returns the fields of its own table that a field's condition reads."""
    if not isinstance(field.condition, models.Q):
        return []
    names, meta = field.condition.referenced_base_fields, field.model._meta
    return [
        each
        for each in meta.local_concrete_fields
        if names & {each.name, each.attname} or (each is meta.pk and "pk" in names)
    ]


def is_inside(field: Any) -> Any:
    """Returns the expression that is true for the rows inside a field's condition."""
    return models.Case(models.When(field.condition, then=True), default=False)


def inside(field: Any, rows: models.QuerySet[Any]) -> models.QuerySet[Any]:
    """Leaves out the rows that are outside a field's condition."""
    return rows if field.condition is None else rows.filter(field.condition)


def as_sql(field: Any, using: str) -> tuple[str, Sequence[Any]]:
    """Returns a field's condition with its parameters. Its columns have no table's name."""
    query = Query(field.model, alias_cols=False)
    try:
        where = query.build_where(field.condition or models.Q())
        sql, parameters = query.get_compiler(using).compile(where)
    except (EmptyResultSet, FullResultSet) as result:
        return f"1 = {int(isinstance(result, FullResultSet))}", ()
    return sql, parameters


def holds_for(field: Any, values: Sequence[Any], using: str) -> bool:
    """Asks the database whether a row with these values in `columns_of` would be inside."""
    connection, columns = connections[using], columns_of(field)
    quote = connection.ops.quote_name
    given = [_value_sql(*each, using) for each in zip(columns, values, strict=True)]
    condition, parameters = as_sql(field, using)
    # The query without rows gives the values the types and the collations of their columns.
    sql = (
        f"SELECT 1 FROM (SELECT {', '.join(quote(each.column) for each in columns)} "  # noqa: S608
        f"FROM {quote(field.model._meta.db_table)} WHERE 1 = 0 "
        f"UNION ALL SELECT {', '.join(text for text, _ in given)}) wanted WHERE {condition}"
    )
    with connection.cursor() as cursor:
        cursor.execute(sql, [*(each for _, own in given for each in own), *parameters])
        return cursor.fetchone() is not None


def _value_sql(column: Any, value: Any, using: str) -> tuple[str, Sequence[Any]]:
    connection, query = connections[using], Query(column.model)
    if hasattr(value, "resolve_expression"):
        sql, parameters = query.get_compiler(using).compile(value.resolve_expression(query))
    else:
        sql = "%s"
        parameters = [None if value is None else column.get_db_prep_value(value, connection)]
    if connection.vendor == "sqlite":  # where a UNION converts nothing, and a decimal is a text
        sql = f"CAST({sql} AS {column.db_type(connection)})"
    return sql, parameters


def reads_columns(expression: Any) -> bool:
    """Returns True if an assigned expression depends on the row, unlike `Now()` or a default."""
    try:
        expression.resolve_expression(Query(None))
    except FieldError:
        return True
    return False


def add_index(field: Any) -> None:
    """Gives the model a unique index for the rows inside the condition, also in migrations."""
    meta = field.model._meta
    name = truncate_name(f"{meta.app_label}_{meta.model_name}_{field.name}_unique", _NAME_CHARS_MAX)
    if isinstance(field.condition, models.Q) and all(c.name != name for c in meta.constraints):
        index = PartialUniqueConstraint(fields=[field.name], condition=field.condition, name=name)
        meta.original_attrs["constraints"] = meta.constraints = [*meta.constraints, index]


def mistake(field: Any) -> str | None:
    """Returns why a row could enter or leave the condition without a save, if it could."""
    if not isinstance(field.condition, models.Q) or not field.condition:
        return "must be a Q object, such as Q(is_deleted=False)"
    query, own = Query(field.model), columns_of(field)
    try:
        parts = list(_parts(query.build_where(field.condition)))
    except (FieldError, ValidationError, TypeError, ValueError) as error:
        return f"must use only the fields of this table: {str(error).rstrip('.')}"
    for whole, part in parts:
        if not isinstance(part, _STABLE):
            return (
                f"has {type(part).__name__}, which may depend on other tables or on the time. "
                "Store the result in a field of this model"
            )
        if not isinstance(part, expressions.Col):
            continue
        column: Any = part.target
        if column not in own:
            return f"depends on {column}, which is in another table. Use this model's own fields"
        if column.generated or getattr(column, "auto_now", False) or _is_set_late(column):
            return f"has {column}, which gets its value only when the row is written. Use another"
        is_time = isinstance(column, models.DateField | models.TimeField)
        if is_time and getattr(whole, "lookup_name", "") != "isnull":
            return (
                f"compares {column}, so it may depend on the time. Use only {column.name}__isnull"
            )
    return None if own else "must depend on a field of this model"


def _is_set_late(column: Any) -> bool:
    return getattr(column, "auto_now_add", False) or column is column.model._meta.auto_field


def _parts(part: Any, whole: Any = None) -> Iterator[tuple[Any, Any]]:
    """Yields each part of a resolved condition, after the expression that contains it."""
    yield whole, part
    listed = getattr(part, "rhs", None) if isinstance(part, models.Lookup) else None
    values = listed if isinstance(listed, list | tuple) else ()
    for each in (*part.get_source_expressions(), *values) if isinstance(part, _STABLE) else ():
        if hasattr(each, "resolve_expression"):
            yield from _parts(each, part)
