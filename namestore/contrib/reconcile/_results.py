"""The result of a sweep's check for old rows, and the text with which a database stores it.

    lacks 17    The row of the owner 17 lacks its name. While it does, sweeps read only that row.
    undecided   The name of a row was pending, so the next sweep checks again.
    passed 2    No row lacked its name. The registry's comparison then had 2 rows to repair, such as
                wrong owners. Sweeps check again if that comparison is gone, or has other such rows.
    passed      No row lacked its name, and the registry had no comparison.

JavaScript reads and writes the same texts, in clients/javascript/src/results.ts.

Invariant: the key of a stored result has all that the result holds for: the label, one column or
field, and the `registry_mark`.
"""

from dataclasses import dataclass

from namestore.client.values.databases import Comparison, Database

# So that a result fits into the table of state. A longer owner only causes further checks.
_OWNER_CHARS_MAX = 240


@dataclass(frozen=True)
class Passed:
    """No row lacked its name. `to_repair` is from the registry's comparison, if there was one."""

    to_repair: int | None


@dataclass(frozen=True)
class Lacks:
    """The row of an owner lacks its name."""

    owner: str


@dataclass(frozen=True)
class Undecided:
    """No row certainly lacked its name, but a name was pending."""


type Result = Passed | Lacks | Undecided


def result_from(text: str) -> Result | None:
    """Reads a stored text. Returns None for an empty or unknown text, so the rows are checked."""
    match text.split(" ", 1):
        case ["passed"]:
            return Passed(to_repair=None)
        case ["passed", number] if number.isdecimal():
            return Passed(int(number))
        case ["lacks", owner]:
            return Lacks(owner)
        case ["undecided"]:
            return Undecided()
    return None


def text_of(result: Result) -> str:
    """Returns the text to store."""
    match result:
        case Passed(to_repair):
            return "passed" if to_repair is None else f"passed {to_repair}"
        case Lacks(owner):
            return f"lacks {owner[:_OWNER_CHARS_MAX]}"
        case Undecided():
            return "undecided"


def registry_mark(database: Database) -> str:
    """Returns when the registry first met the label, in milliseconds since 1970.

    A copy of production has production's results. Its own registry has another mark, so the copy's
    sweeps do not find them.
    """
    return str(round(database.create_time.timestamp() * 1000))


def last_comparison(database: Database | None, namespace: str) -> Comparison | None:
    """Returns the comparison that the registry keeps for a namespace, apart from an agent's."""
    for use in database.namespaces if database else ():
        if use.name == namespace and not use.has_agent:
            return use.comparison
    return None


def passing_result(database: Database, namespace: str) -> Passed:
    """Returns the result of a check that passes now."""
    comparison = last_comparison(database, namespace)
    return Passed(comparison.missing if comparison else None)


def has_passed(database: Database, namespace: str, result: Result | None) -> bool:
    """Returns True if a check has passed, and the registry has had no doubtful comparison since."""
    if not isinstance(result, Passed):
        return False
    return passing_result(database, namespace).to_repair in (result.to_repair, 0)


def has_no_old_rows(database: Database, namespace: str, result: Result | None) -> bool:
    """Returns True if a check has shown that only lost commits can explain a missing name."""
    had_comparison = isinstance(result, Passed) and result.to_repair is not None
    if had_comparison and last_comparison(database, namespace) is None:
        # `databases replace` discards the comparison, and the successor's rows need healing. So
        # does `databases forget`, after which rows may have been written without their names.
        return bool(database.replaced)
    return isinstance(result, Passed | Undecided)
