"""The command `status`, and the checks of the nodes' answers that other commands share."""

from collections.abc import Sequence
from dataclasses import fields
from datetime import timedelta
from typing import Any, Final

import click

from namestore._platform.terminal import emit, table, tell
from namestore.cli.options import CliSession, command
from namestore.cli.output import DONE, UNAVAILABLE, advice, exit_code, print_warnings, reason, shown
from namestore.client.json_lines import fields_of
from namestore.client.transport.score import Score
from namestore.client.values.cluster import EndpointStatus, NodeStatus, version_difference
from namestore.client.values.health import (
    answering_nodes,
    by_cluster,
    health_of,
    log_format,
    outage_of,
    restart_verdict,
    why_not_one_registry,
)
from namestore.errors import ConfigError, NamestoreError, Unreachable

STATUS_SECONDS: Final = 3.0

# The columns of two tables, from the fields of the JSON output. One table would not fit into 80
# characters. On PostgreSQL, Raft's columns are omitted.
_HEALTH_COLUMNS: Final = {
    "endpoint": "{endpoint}",
    "node": "{node_id}",
    "role": "{raft[role].value}",
    "names": "{name_count}",
    "health": "{health}",
}
_PROGRESS_COLUMNS: Final = {
    "node": "{node_id}",
    "term": "{raft[term]}",
    "applied": "{raft[applied_index]}",
    "revision": "{revision}",
    "lag": "{raft[lag_entries]}",
    "delay ms": "{replication_delay_ms:.0f}",
    "mean ms": "{response_time_ms_mean:.1f}",
    "errors": "{error_rate:.1%}",
}
_NUMBERS: Final = frozenset(
    ("term", "applied", "revision", "names", "lag", "delay ms", "mean ms", "errors")
)
_TERMS: Final = ("delay", "response", "distance", "errors", "total")


@command("status", reads=True)
@click.option(
    "--scores", is_flag=True, help="Show instead which node a client here would use, and why."
)
def status_command(session: CliSession, scores: bool) -> int:
    """Show the state of every node.

    The exit code is 2 if the nodes can grant a name twice, because they belong to different
    clusters or have two leaders on PostgreSQL. Otherwise it is 0 if at least one node serves, even
    in a closed registry. It is 5 if the nodes refuse your credentials, and else 3, also during an
    election.

    lag is the number of log entries that a node has not applied yet, and delay is how old its
    state can be. Warnings go to standard error.
    """
    with session.store(timeout=STATUS_SECONDS) as store:
        answers = store.cluster.status()
        rated = store.cluster.scores() if scores else []
    values = [_as_json(answer, answers) for answer in answers]
    postgres = _postgres_lines(answers)
    if scores:
        _print_scores(session, answers, rated)
    elif session.as_json:
        for value in values:
            session.result("", value)
    else:
        emit(_table(_HEALTH_COLUMNS, values, on_postgres=bool(postgres)))
        if answered := [value for value in values if "error" not in value]:
            emit(f"\n{_table(_PROGRESS_COLUMNS, answered, on_postgres=bool(postgres))}\n")
        clusters = by_cluster(answers)
        if len(clusters) > 1:
            emit("\n".join(map(_cluster_line, clusters)))
        newest = max(answering_nodes(answers), key=lambda node: node.revision, default=None)
        if newest is not None and newest.oldest_claim_age is not None:
            age = timedelta(seconds=int(newest.oldest_claim_age.total_seconds()))
            emit(f"open claims: {newest.claim_count:,}; the oldest name has been pending for {age}")
        if newest is not None and newest.shared_count:
            emit(f"shared names: {newest.shared_count:,}; see: namestore-cli list --shared")
        if newest is not None:
            emit(_version_line(answering_nodes(answers)))
            if format_ := log_format(answers):
                emit(f"format of the log: {format_}")
            emit(postgres or shown(restart_verdict(answers), chars_max=1000))
        print_warnings(answers)
    require_one_registry(answers)
    if any(node.serving for node in answering_nodes(answers)):
        return DONE
    if error := _why_unknown(answers):
        tell(f"the state of the cluster is unknown: {error.message}\n  {advice(error)}")
        return exit_code(error)
    tell(_why_none_serves(answering_nodes(answers), on_postgres=bool(postgres)))
    return UNAVAILABLE


def _version_line(nodes: Sequence[NodeStatus]) -> str:
    """Names the nodes even if they agree, because one that does not answer can be older."""
    node_ids = ", ".join(sorted({node.node_id for node in nodes}))
    line = version_difference(nodes) or f"version {nodes[0].version} on {node_ids}"
    return shown(line, chars_max=1000)


def _why_none_serves(nodes: Sequence[NodeStatus], *, on_postgres: bool) -> str:
    """Says what is wrong and what to do, if nodes have answered but none of them serves."""
    are_cut_off = all(map(outage_of, nodes))
    if on_postgres and are_cut_off:
        return "no endpoint can use PostgreSQL; the warnings say why"
    if on_postgres:
        return "no endpoint serves: those that can use PostgreSQL are stopping; start them again"
    if are_cut_off:
        return (
            "no endpoint reaches a majority of the cluster\n"
            "  start the nodes that are not running, or repair the network between them"
        )
    # A link that drops only large packets keeps the nodes connected, but lets no leader commit.
    return (
        "no endpoint serves, as during an election or while a node catches up\n"
        "  if that lasts, read the warnings, and check the network between the nodes and its MTU"
    )


def _cluster_line(nodes: Sequence[NodeStatus]) -> str:
    """Describes one of several clusters by those of its nodes that have answered."""
    newest = max(nodes, key=lambda node: node.revision)
    names = f"{newest.name_count:,} {'name' if newest.name_count == 1 else 'names'}"
    node_ids = ", ".join(shown(node.node_id) for node in nodes)
    return f"cluster {shown(newest.cluster_id)}: {names} on {node_ids}"


def require_one_registry(answers: Sequence[EndpointStatus]) -> None:
    """Raises `ConfigError` if two of the nodes can grant the same name."""
    if problem := why_not_one_registry(answers):
        raise ConfigError(shown(problem, chars_max=1000))


def _why_unknown(answers: Sequence[EndpointStatus]) -> NamestoreError | None:
    """Returns an error if no node has reported its status."""
    if answering_nodes(answers):
        return None
    errors = (each.error for each in answers if not isinstance(each.error, Unreachable))
    return next(errors, None) or Unreachable("no node answers")


def require_answer(answers: Sequence[EndpointStatus]) -> None:
    """Raises a node's refusal, or else `Unreachable`, if no node has reported its status."""
    if error := _why_unknown(answers):
        print_warnings(answers)
        raise error


def _postgres_lines(answers: Sequence[EndpointStatus]) -> str:
    """Returns a line for each database that the nodes use, and for its leader. Empty with Raft."""
    lines = set()
    for node in answering_nodes(answers):
        if each := node.postgres:
            line = f"postgres: {each.product} at {each.address}, schema {each.schema}"
            lines.add(shown(line, chars_max=1000))
            if each.is_writer:
                lines.add(f"leader: {shown(node.node_id)}")
    return "\n".join(sorted(lines))


def _print_scores(
    session: CliSession, answers: Sequence[EndpointStatus], scores: Sequence[Score]
) -> None:
    """Prints the terms of each score, best first, and then the endpoints that do not answer."""
    rows = []
    for score in sorted(scores, key=lambda score: (not score.serving, score.total)):
        value = fields_of(score) | {"total": score.total, "score": score.value}
        uses = [use for use in ("reads", "writes") if value[use]]
        notes = ", ".join(uses if score.serving else [*uses, "not serving"])
        terms = [f"{value[term]:.1f}" for term in _TERMS]
        rows.append(
            [shown(score.endpoint), shown(score.node_id), *terms, f"{score.value:.4f}", notes]
        )
        if session.as_json:
            session.result("", value)
    for answer in answers:
        if answer.node is None:
            value = _as_json(answer, answers)
            rows.append([shown(answer.endpoint), *["-"] * (len(_TERMS) + 2), value["health"]])
            if session.as_json:
                session.result("", value)
    if not session.as_json:
        emit(
            table(
                ("endpoint", "node", *_TERMS, "score", "use"), rows, frozenset((*_TERMS, "score"))
            )
        )
        tell("each term is in milliseconds, times its weight; the score is 1 / total")


def _as_json(answer: EndpointStatus, answers: Sequence[EndpointStatus]) -> dict[str, Any]:
    node = answer.node
    if node is None:
        error = answer.error or Unreachable("no answer")
        return {
            "endpoint": answer.endpoint,
            "health": "unreachable" if isinstance(error, Unreachable) else "error",
            "error": reason(error),
            "message": error.message,
        }
    value: dict[str, Any] = {"endpoint": answer.endpoint, "health": health_of(node)}
    for field in fields(node):
        unit = "_seconds" if "timedelta" in str(field.type) else ""
        found = getattr(node, field.name)
        value[field.name + unit] = found.total_seconds() if isinstance(found, timedelta) else found
    if node.raft:
        # A node that waits to be added has no cluster yet, and lacks the entries of any.
        related = [
            each for each in answering_nodes(answers) if node.cluster_id in ("", each.cluster_id)
        ]
        committed = max(each.raft.commit_index for each in related if each.raft)
        lag = max(0, committed - node.raft.applied_index)
        value["raft"] = fields_of(node.raft) | {"lag_entries": lag}
    return value


def _table(columns: dict[str, str], values: Sequence[dict[str, Any]], *, on_postgres: bool) -> str:
    if on_postgres:
        columns = {heading: cell for heading, cell in columns.items() if "raft" not in cell}
    return table(tuple(columns), [_cells(value, columns) for value in values], _NUMBERS)


def _cells(value: dict[str, Any], columns: dict[str, str]) -> list[str]:
    if "error" in value:
        dashes = ["-"] * (len(columns) - 2)
        why = value["health"] if value["health"] == "unreachable" else f"error: {value['message']}"
        return [shown(value["endpoint"]), *dashes, shown(why)]
    return [shown(cell.format(**value)) for cell in columns.values()]
