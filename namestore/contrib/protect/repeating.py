"""Rebuilds the options of each protected column, for `namestore-cli protect URL` without a column.

After a migration, the operator repeats `protect` for users.username and for posts.slug. The stored
settings and rules have the options of both commands, so one short command can run both.

Invariant: a repeated command changes no option. Where a stored fact does not say what the long
command would be, the operator must give that command.
"""

import shlex
from typing import NamedTuple

from namestore.contrib.protect import objects, rules
from namestore.contrib.protect.columns import Connection, Rule
from namestore.contrib.protect.connections import (
    Say,
    locked_settings,
    transaction,
    with_short_locks,
)
from namestore.contrib.protect.routes import Agents, address_of
from namestore.errors import ConfigError


class Repetition(NamedTuple):
    """What is installed in a database: its label, its agents, and the options of each column."""

    database: str
    agents: Agents
    rules: list[Rule]

    def arguments(self, rule: Rule) -> str:
        """Returns the arguments of the long command for a column, as they follow the URL."""
        options = [
            ("--namespace", rule.namespace),
            ("--database", self.database),
            ("--agent", ",".join(self.agents.as_texts())),
            ("--owner-column", rule.owner_column),
            ("--scope-column", rule.scope_column),
            ("--where", rule.where),
            ("--home", rule.home),
            *(("--trust", role) for role in rule.trust),
        ]
        words = [rule.column]
        for option, value in options:
            if value:
                words += [option, value]
        return shlex.join(words)


def read_installed(db: Connection, say: Say) -> Repetition:
    """Returns the options with which the columns of a database are protected. It changes nothing.

    Raises:
        ConfigError: No column is protected, a migration has dropped or may have swapped one, or
            this is a copy whose original trusted a role.
        Unavailable: Other transactions kept the rules locked.
    """

    def attempt() -> Repetition:
        with transaction(db, keep=False) as is_installed:
            if not is_installed:
                raise _nothing_installed()
            settings = locked_settings(db)
            if not settings.database:  # a copy of only the schema has no rules
                raise _nothing_installed()
            if settings.is_copy:
                _check_none_is_trusted(db)
                # A restored dump may have numbered its columns anew, and would seem to be in doubt.
                objects.forget_original(db, settings, say)
            stored, trusted = rules.read(db), _trusted_roles(db)
        if not stored:
            raise _nothing_installed()

        # Without a choice about TLS, each address keeps its present one.
        agents = Agents([address_of(each) for each in settings.agents], tls=None)
        options = [_options_of(each, trusted.get(each.number, ())) for each in stored]
        repetition = Repetition(settings.database, agents, options)
        for rule, option in zip(stored, options, strict=True):
            if rule.is_in_doubt:
                raise ConfigError(
                    f"nothing was changed, because a migration has dropped {rule} or a column in "
                    "its options, or may have swapped it for another. Run unprotect for it, or "
                    "correct these arguments so that they name what the application uses now, and "
                    f"add them after the URL: {repetition.arguments(option)}"
                )
        return repetition

    return with_short_locks(attempt, "namestore's rules", say)


def _nothing_installed() -> ConfigError:
    return ConfigError(
        "nothing was changed, because this database has no protected column to repeat. Check the "
        "URL, or give TABLE.COLUMN, --namespace, --database and --agent"
    )


def _options_of(rule: rules.Stored, trusted: tuple[str, ...]) -> Rule:
    """Returns the options of a stored rule. A protected column keeps its prefixes by itself."""
    _, owner, *scopes = rule.columns
    return Rule(
        column=str(rule),
        namespace=rule.namespace,
        owner_column=owner,
        scope_column=scopes[0] if scopes else None,
        where=rule.where,
        home=rule.home,
        trust=trusted,
    )


def _trusted_roles(db: Connection) -> dict[int, tuple[str, ...]]:
    """Returns the roles of --trust that still exist, for each rule that has any."""
    rows = db.execute(
        "SELECT id, array_agg(rolname::text ORDER BY rolname) FROM rules "
        "JOIN pg_roles ON pg_roles.oid = ANY (trusted) GROUP BY id"
    )
    return {number: tuple(roles) for number, roles in rows}


def _check_none_is_trusted(db: Connection) -> None:
    """Raises `ConfigError` if a rule of a copy has trusted roles.

    A rule has the numbers of its roles. On the copy's server, these can belong to other roles.
    """
    query = "SELECT id FROM rules WHERE cardinality(trusted) > 0"
    numbers = {number for (number,) in db.execute(query)}
    if trusting := [str(rule) for rule in rules.read(db) if rule.number in numbers]:
        raise ConfigError(
            "nothing was changed, because a copy does not know the roles that its original "
            f"trusted. First protect {' and '.join(trusting)} with all options, including --trust"
        )
