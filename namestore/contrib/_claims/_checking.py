"""Ends a sweep with the check that the old rows of each column have their names.

`namestore.contrib.reconcile._sweeps` has the check. This module chooses the columns that need it,
and stores their results. The first sweep checks all columns of a namespace together. If a further
table or tenant claims a name later, the next sweep checks only that column.

Invariant: no column inherits the result of another column, or of another registry.
"""

import logging
from collections.abc import Iterator, Sequence
from functools import partial

from namestore.client.sync_client import NameStore
from namestore.contrib._claims._former_names import with_advice_to_forget
from namestore.contrib._claims._healing import ColumnRows, Columns, NotedColumns
from namestore.contrib._claims._sources import Source, is_gone
from namestore.contrib._claims._sweep_state import StoredResults, is_by_sweep
from namestore.contrib.reconcile._results import has_passed, last_comparison, passing_result
from namestore.contrib.reconcile._sweeps import check_rows, old_rows_error
from namestore.errors import ConfigError

_log = logging.getLogger("namestore.claims")


def check_columns(names: NameStore, noted: NotedColumns, framework: Columns) -> None:
    """Checks the columns that have not passed yet, and stores their results.

    Raises:
        ConfigError: A row lacks its name, or the sweep cannot read the rows. If it knows any
            column, it has checked all that it can read.
    """
    if not noted.known:
        _report_missing_models(noted, framework)
        return
    if noted.record.is_closed or not framework.checks_rows:
        return
    results = noted.run(partial(StoredResults, noted.reader, noted.record))
    errors: list[ConfigError] = []
    for columns in noted.by_namespace().values():
        errors += _check_namespace(names, noted, columns, results, framework)
    if errors:
        raise errors[0]


def _check_namespace(
    names: NameStore,
    noted: NotedColumns,
    columns: Sequence[Source],
    results: StoredResults,
    framework: Columns,
) -> Iterator[ConfigError]:
    """Checks the known columns of one namespace. Yields each reason why the sweep must fail."""
    record, namespace = noted.record, columns[0].namespace
    passing = passing_result(record, namespace)
    passed = {each for each in columns if has_passed(record, namespace, results.of(each))}
    noted.run(partial(results.store, passed, passing))
    due = [each for each in columns if each not in passed]
    denied = _denied_among(names, noted, due)
    command = framework.command(())

    if readable := [each for each in due if each not in denied]:
        checked = check_rows(
            names,
            record,
            namespace,
            ColumnRows(names, noted, readable),
            map(results.of, readable),
            is_part=len(readable) < len(columns),
        )
        noted.run(partial(results.store, readable, checked.result))
        if checked.lacking_name:
            error = old_rows_error(checked.lacking_name, command)
            yield with_advice_to_forget(error, noted, framework, readable, is_denied=False)

    if denied and _has_person_found_nothing(noted, namespace):
        noted.run(partial(results.store, denied, passing))
    elif denied:
        error = _denied_error(min(denied), command)
        yield with_advice_to_forget(error, noted, framework, denied, is_denied=True)


def _denied_among(names: NameStore, noted: NotedColumns, columns: Sequence[Source]) -> set[Source]:
    """Returns the columns of which the role may not read all rows."""
    if not columns:
        return set()
    rows = ColumnRows(names, noted, columns)
    rows.of_owners(())
    return rows.denied


def _has_person_found_nothing(noted: NotedColumns, namespace: str) -> bool:
    """Returns True if the registry's comparison is a person's, and has no row to repair.

    It then stands in for the check of a column that the sweep may not read. A sweep's own
    comparison does not, because it has not read that column either.
    """
    kept = last_comparison(noted.record, namespace)
    if kept is None or kept.missing:
        return False
    return not noted.run(partial(is_by_sweep, noted.reader, noted.record, kept))


def _denied_error(column: Source, command: str) -> ConfigError:
    return ConfigError(
        f"the claims are settled, but the sweep may not read all rows of {column}, so they may "
        "lack their names. Let its role read them, or run this with a role that can, and with the "
        f"operator's token: {command}"
    )


def _report_missing_models(noted: NotedColumns, framework: Columns) -> None:
    """Raises or logs that the program knows no column, if the database has one with names."""
    unknown = noted.run(partial(_first_in_use, noted))
    if unknown is None:
        return
    problem = (
        f"the claims are settled, but the sweep cannot check the rows of {unknown}; import its "
        "model first. If that column has no names any more, run: namestore-cli databases forget "
        f"{noted.record.label} {unknown.namespace}"
    )
    if framework.needs_models:
        raise ConfigError(problem)
    _log.warning("%s", problem)


def _first_in_use(noted: NotedColumns) -> Source | None:
    """Returns an unknown column that still exists, unless its namespace was forgotten."""
    namespaces = {each.name for each in noted.record.namespaces if not each.has_agent}
    in_use = (each for each in sorted(noted.unknown) if each.namespace in namespaces)
    return next((each for each in in_use if not is_gone(noted.reader, each)), None)
