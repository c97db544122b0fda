"""Gives a person one spelling in all owners and scopes of a database.

Marta is the row 17 of the table users, so her username has the owner eu.users.17. Her posts and her
addresses refer to that row by foreign keys. An erasure of eu.users.17 covers them only if their
scope or their owner is that same text. With another text, such as her UUID, the erasure would be
complete although their names stay. And the bare scope 17 would also be that of the user 17 in us.

A *spelling* is a prefix and a key, such as "eu.users." and the column id. An owner or a scope
*leads to* each table that its foreign keys reach. An owner also leads to its own table.

The rule: the owners and scopes that lead to one table have the same key and prefix.

Only a foreign key to a protected table says what a number means. Without one, the scope 17 may be
another person in each database, or the same category in all. A wrong prefix would let two databases
give one name, so the operator must choose.

Each function needs a transaction that has entered the schema; see `connections.transaction`.
"""

import shlex
from collections.abc import Iterator, Sequence
from typing import Literal, NamedTuple

from namestore.contrib.protect import rules
from namestore.contrib.protect.columns import Column, Connection, Table
from namestore.contrib.protect.connections import Say
from namestore.errors import ConfigError


class Use(NamedTuple):
    """The owner or the scope of a protected column.

    Attributes:
        title: The protected column, such as "public.posts.slug".
        table: The table of that column.
        column: The column that has the owner or the scope, such as "author".
        keys: For each table that it leads to, the column whose value it repeats, such as "id".
    """

    title: str
    table: Table
    kind: Literal["owner", "scope"]
    column: str
    prefix: str
    keys: dict[Table, str]

    @property
    def key_for_users(self) -> str:
        """The column that stands for its value in a message: id after "eu.users.", else author."""
        nearest_key = next(iter(self.keys.values()), self.column)
        return nearest_key if self.prefix else self.column

    def identifies(self, table: Table) -> bool:
        """Returns True if this is the owner of a protected column in `table` itself."""
        return self.kind == "owner" and self.table == table

    def spelling(self, table: Table) -> str:
        """Returns how it spells a row of a table that it leads to, such as "eu.users.ID"."""
        return f"{self.prefix}{self.keys[table].upper()}"

    def agrees_with(self, other: Use, table: Table) -> bool:
        """Returns True if both spell a row of `table` alike."""
        return (self.prefix, self.keys[table]) == (other.prefix, other.keys[table])


class Mismatch(NamedTuple):
    """Two spellings of the rows of `table`. `own` belongs to the column in the command."""

    table: Table
    own: Use
    other: Use

    def __str__(self) -> str:
        table, own, other = self
        return (
            f"a row of {table.name} is {own.spelling(table)} in the {own.kind}s of {own.title}, "
            f"but {other.spelling(table)} in the {other.kind}s of {other.title}"
        )

    def advice(self) -> str:
        """Returns the options that would end the mismatch, as a sentence without a full stop."""
        table, own, other = self
        if own.identifies(table) and not other.identifies(table):
            # Following `other` could mean dropping the prefix, and merging the users of eu and us.
            return (
                f"To change the {other.kind}s of {other.title}, add --despite-owners here, and "
                'then follow "Change a spelling" in docs/guides/protect.md'
            )
        key, prefix = other.keys[table], f"--{own.kind}-prefix {other.prefix!r}"
        if own.keys[table] == key:
            return f"Give {prefix}"
        if own.identifies(table):
            return f"Give --owner-column {shlex.quote(key)} {prefix}"
        return (
            f"Give {prefix}, and as --{own.kind}-column a column that refers to {table.name}.{key}"
        )


def owner_of(db: Connection, title: str, table: Table, column: str, prefix: str) -> Use:
    """Describes the owner of the protected column `title`, which is in `column` of `table`."""
    keys = {table: column} | _referred_keys(db, table, column)
    return Use(title, table, "owner", column, prefix, keys)


def scope_of(db: Connection, title: str, table: Table, column: str, prefix: str) -> Use:
    """Describes the scope of the protected column `title`, which is in `column` of `table`."""
    return Use(title, table, "scope", column, prefix, _referred_keys(db, table, column))


def of_other_columns(db: Connection, number: int) -> list[Use]:
    """Returns the owners and scopes of all protected columns, except that of the rule `number`."""
    scope_prefixes = rules.scope_prefixes(db)
    uses = []
    for rule in rules.read(db):
        if rule.number == number or rule.is_in_doubt:
            continue
        _, owner, *scopes = rule.columns
        uses.append(owner_of(db, str(rule), rule.table, owner, rule.prefix))
        for scope in scopes:
            prefix = scope_prefixes.get(rule.number, "")
            uses.append(scope_of(db, str(rule), rule.table, scope, prefix))
    return uses


def prefix_of_scope(scope: Use, column: Column, others: Sequence[Use], label: str) -> str:
    """Returns the prefix for a new scope, if the operator has given none.

    Raises:
        ConfigError: The scope is a number, and no protected table says what that number means.
    """
    referred_owners = [
        (table, other) for table in scope.keys for other in others if other.identifies(table)
    ]
    for table, owner in referred_owners:
        if owner.keys[table] == scope.keys[table]:
            return owner.prefix
    if not column.has_integer_scope:
        return ""

    if referred_owners:
        table, owner = referred_owners[0]
        mismatch = Mismatch(table, scope, owner)
        raise ConfigError(
            f"nothing was changed, because an erasure would miss names: {mismatch}. "
            f"{mismatch.advice()}. To keep {scope.column} as the scope, give --despite-owners, and "
            "a --scope-prefix that says what its numbers mean"
        )
    if scope.keys:
        table_name = next(iter(scope.keys)).name
        for_people = (
            f"first protect a column of {table_name}, or give --scope-prefix "
            f"{f'{label}.{table_name}.'!r}"
        )
    else:
        for_people = f"give the prefix of their owners, such as --scope-prefix '{label}.users.'"
    raise ConfigError(
        f"nothing was changed, because {scope.column} is a number that refers to no protected "
        f"table. If 17 is another person in each database, {for_people}. If 17 means the same in "
        "all databases, as a year does, give --scope-prefix ''"
    )


def mismatches(own: Use, others: Sequence[Use]) -> Iterator[Mismatch]:
    """Yields the tables whose rows `own` spells differently from the other owners and scopes.

    A table's own owners decide, if it has any. Otherwise one old column with a bare scope would
    block each new column, which could not agree with both it and the users' owners.
    """
    for table in own.keys:
        leading_there = [other for other in others if table in other.keys]
        owners = [other for other in leading_there if other.identifies(table)]
        if any(own.agrees_with(owner, table) for owner in owners):
            continue
        for other in owners or leading_there:
            if not own.agrees_with(other, table):
                yield Mismatch(table, own, other)


def check(own: Use, others: Sequence[Use]) -> None:
    """Raises `ConfigError` if a new owner or scope would give a row a second spelling."""
    for mismatch in mismatches(own, others):
        raise ConfigError(
            f"nothing was changed, because an erasure would miss names: {mismatch}. "
            f"{mismatch.advice()}. If the rows of {mismatch.table.name} are no people, or each "
            "erasure will name both spellings, give --despite-owners"
        )


def warn(own: Use, others: Sequence[Use], say: Say) -> None:
    """Warns if an owner or a scope differs from the owners of a table that it leads to."""
    for mismatch in mismatches(own, others):
        if mismatch.other.identifies(mismatch.table):
            say(
                f"warning: {mismatch}. If these rows are people, an erasure must name both "
                'spellings, until you follow "Change a spelling" in docs/guides/protect.md'
            )


def _referred_keys(db: Connection, table: Table, column: str) -> dict[Table, str]:
    """Follows a column's foreign keys, and those of their targets. The nearest table is first.

    A foreign key of several columns does not count: its column tenant_id identifies no user.
    """
    # `conparentid = 0` skips the copies of a foreign key that PostgreSQL makes for partitions.
    query = """
        SELECT confrelid, nspname, relname, target.attname FROM pg_constraint
        JOIN pg_attribute own ON own.attrelid = conrelid AND conkey = ARRAY[own.attnum]
        JOIN pg_attribute target ON target.attrelid = confrelid AND confkey = ARRAY[target.attnum]
        JOIN pg_class ON pg_class.oid = confrelid
        JOIN pg_namespace ON pg_namespace.oid = relnamespace
        WHERE conrelid = %s AND own.attname = %s AND conparentid = 0 ORDER BY conname"""
    keys: dict[Table, str] = {}
    to_follow = [(table, column)]
    for source, source_column in to_follow:  # the list grows as the search goes on
        for *place, key in db.execute(query, [source.oid, source_column]).fetchall():
            target = Table(*place)
            if target not in keys:
                keys[target] = key
                to_follow.append((target, key))
    return keys
