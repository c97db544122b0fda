"""Draws bar charts as SVG, such as that of the throughput of some workloads.

The workloads are fixed, and include those in which other systems are faster. An image brings its
own background, so it is readable on any page, and follows the reader's light or dark scheme.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from html import escape

from benchmarks.samples import RATE, Results, spread

_WORKLOADS = {
    "sign-up-workers": "Sign up (claim, then settle): 16 worker processes",
    "check-workers": "Check a name: 16 worker processes",
    "http-sign-up": "Sign up over HTTP: 63 connections",
    "256": "Register: 256 coroutines, which need a shared client",
}
_PEERS = {
    "namestore": "namestore, 3 nodes",
    "namestore-postgres": "namestore on PostgreSQL",
    "etcd": "etcd, 3 nodes",
    "postgres": "PostgreSQL, 1 node",
}

# In pixels. The image is narrow, so that its text stays readable on a phone.
_WIDTH, _MARGIN, _BARS_LEFT, _BAR_MAX, _ROW = 500, 16, 195, 230, 20

_STYLE = """
svg { --paper: #ffffff; --edge: #d0d7de; --ink: #1f2328; --note: #59636e }
svg { --ours: #0969da; --theirs: #afb8c1 }
@media (prefers-color-scheme: dark) {
  svg { --paper: #0d1117; --edge: #30363d; --ink: #e6edf3; --note: #9198a1 }
  svg { --ours: #4493f8; --theirs: #59636e }
}
text { font: 13px system-ui, Helvetica, Arial, sans-serif; fill: var(--ink) }
.title { font-size: 16px; font-weight: 600 } .workload { font-weight: 600 }
.note { font-size: 12px; fill: var(--note) } .paper { fill: var(--paper); stroke: var(--edge) }
.ours { fill: var(--ours) } .theirs { fill: var(--theirs) }
"""


def chart(results: Results) -> str:
    """Returns the image. It omits the workloads and systems that the run does not have."""
    groups = {title: dict(_rates(results, workload)) for workload, title in _WORKLOADS.items()}
    heading = "Names per second", "Longer is better. Each workload has its own scale."
    return bars(*heading, {title: each for title, each in groups.items() if each}, _notes(results))


def bars(
    title: str,
    subtitle: str,
    groups: Mapping[str, Mapping[str, float]],
    notes: Iterable[str],
    *,
    longest: float = 0,
) -> str:
    """Returns an image of groups of bars. Without `longest`, each group has its own scale."""
    parts = [_text(_MARGIN, 28, title, "title"), _text(_MARGIN, 46, subtitle, "note")]
    y = 46
    for heading, values in groups.items():
        y += _ROW + 10
        parts.append(_text(_MARGIN, y, heading, "workload"))
        for label, value in values.items():
            y += _ROW
            parts += _bar(y, label, value, _BAR_MAX * value / max(1, longest, *values.values()))
    y += 12
    for note in notes:
        y += 16
        parts.append(_text(_MARGIN, y, note, "note"))
    height = y + _MARGIN
    size = f'width="{_WIDTH}" height="{height}" viewBox="0 0 {_WIDTH} {height}"'
    lines = [
        f'<svg xmlns="http://www.w3.org/2000/svg" {size} role="img">',
        f"<title>{escape(title)}</title>",
        f"<style>{_STYLE}</style>",
        f'<rect class="paper" x="0.5" y="0.5" width="{_WIDTH - 1}" height="{height - 1}" rx="6"/>',
        *parts,
        "</svg>\n",
    ]
    return "\n".join(lines)


def _rates(results: Results, workload: str) -> Iterator[tuple[str, float]]:
    for peer, label in _PEERS.items():
        if rounds := results.by_round(workload, peer, RATE):
            yield label, spread(list(rounds.values())).median


def _bar(y: int, label: str, value: float, length: float) -> list[str]:
    kind = "ours" if label.startswith("namestore") else "theirs"
    return [
        _text(_MARGIN, y, label),
        f'<rect class="{kind}" x="{_BARS_LEFT}" y="{y - 12}" width="{length:.1f}" height="15"/>',
        _text(round(_BARS_LEFT + length + 6), y, f"{float(f'{value:.3g}'):,.0f}"),
    ]


def _notes(results: Results) -> Iterator[str]:
    yield "Workers are Python, except for PostgreSQL: pgbench calls it."
    yield results.machine.get("processor", "")
    yield f"Medians of all rounds. Commit {results.machine.get('commit', 'unknown')}."
    if results.warnings:
        yield "These figures are unreliable: see the warning in the report."


def _text(x: int, y: int, text: str, kind: str = "label") -> str:
    return f'<text class="{kind}" x="{x}" y="{y}">{escape(text)}</text>'
