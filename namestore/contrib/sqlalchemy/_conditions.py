"""The condition of a column: which rows have a name in the registry.

Invariant: only the database evaluates a condition, so it means the same for a flush, for
reconciling and for the table's index.
"""

from collections.abc import Sequence
from typing import Any

import sqlalchemy as sa
from sqlalchemy.sql import elements, operators, visitors

from namestore.errors import ConfigError

# What gives the same result for the same row. Anything else may read the clock or a table.
_STABLE = (
    sa.BinaryExpression,
    sa.BindParameter,
    sa.ClauseList,
    sa.Column,
    sa.False_,
    sa.Grouping,
    sa.Null,
    sa.True_,
    sa.UnaryExpression,
    elements.ExpressionClauseList,
)
_STABLE_FUNCTIONS = ("char_length", "coalesce", "length", "lower", "trim", "upper")


class Condition:
    """An expression over the columns of one table.

    Attributes:
        columns: The columns that it reads.

    Raises:
        ConfigError: A row could enter or leave the condition without a flush.
    """

    def __init__(self, expression: Any, table: sa.Table, title: str) -> None:
        if not isinstance(expression, sa.ColumnElement):
            raise ConfigError(f"{title}: the condition must return an SQL expression")
        self.expression = expression
        parts = list(visitors.iterate(expression))
        self.columns: list[Any] = [*{each: 0 for each in parts if isinstance(each, sa.Column)}]
        mistakes = [
            *map(_unstable, parts),
            *(_unknown(each, table) for each in self.columns),
            None if self.columns else "must depend on a column of the table",
        ]
        for mistake in filter(None, mistakes):
            raise ConfigError(f"{title}: the condition {mistake}")

    def over(self, columns: Sequence[Any]) -> Any:
        """Returns the expression with other columns in the place of `columns`."""
        others: Any = dict(zip(self.columns, columns, strict=True))
        return visitors.replacement_traverse(self.expression, {}, others.get)

    def query(self, values: Sequence[Any]) -> Any:
        """Returns a query that has a row if a row with these values would be inside."""
        given: Any = (
            value if isinstance(value, sa.ClauseElement) else sa.literal(value, column.type)
            for column, value in zip(self.columns, values, strict=True)
        )
        # The query without rows gives the values the types and the collations of their columns.
        wanted = sa.union_all(sa.select(*self.columns).where(sa.false()), sa.select(*given))
        return sa.select(sa.literal_column("1")).where(self.over(list(wanted.subquery().c)))

    def add_index(self, column: Any) -> None:
        """Makes a column unique among the rows inside. MySQL and MariaDB have no such index."""
        name = sa.schema.conv(f"uq_{column.table.name}_{column.name}")
        if all(each.name != name for each in column.table.indexes):
            where = self.expression
            index = sa.Index(name, column, unique=True, postgresql_where=where, sqlite_where=where)
            index.ddl_if(dialect=("postgresql", "sqlite"))  # type: ignore[arg-type]


def reads_columns(value: Any) -> bool:
    """Returns True if an assigned value is an SQL expression that may depend on the row."""
    parts = visitors.iterate(value) if isinstance(value, sa.ClauseElement) else ()
    return any(isinstance(each, sa.ColumnClause | sa.TextClause) for each in parts)


def _unstable(part: Any) -> str | None:
    is_function = isinstance(part, sa.Function) and part.name.lower() in _STABLE_FUNCTIONS
    is_computed = isinstance(part, sa.BindParameter) and part.callable is not None
    if not (is_function or isinstance(part, _STABLE)) or is_computed:
        return (
            f"has {part}, which may depend on other tables or on the time; store the result in a "
            "column of this table"
        )
    if getattr(part, "operator", None) not in (operators.is_, operators.is_not):
        for each in part.get_children():
            kind = getattr(each, "type", None)
            if isinstance(getattr(kind, "impl_instance", kind), sa.Date | sa.DateTime | sa.Time):
                return f"compares {each}, so it may depend on the time; use only is_(None)"
    return None


def _unknown(column: Any, table: sa.Table) -> str | None:
    if column.table is not table:
        return f"depends on {column}, which is in another table; use the columns of {table.name}"
    if column.server_default is not None and column.default is None:
        return f"has {column}, whose value only the database knows; also give it a default"
    if column is table.autoincrement_column:
        return f"has {column}, which gets its value only when the row is written; use another"
    return None
