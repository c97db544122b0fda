"""The file monitor.toml."""

import shutil
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple

from namestore.server.config import REPLICAS_MAX, unusable_node_id
from namestore.server.toml_table import TomlTable, read_toml

# One place stays free for the replacement of a voter.
_SCALED_MAX = REPLICAS_MAX - 1


class Replicas(NamedTuple):
    """The least and the greatest number of read replicas in a region."""

    min: int
    max: int


@dataclass(frozen=True, slots=True)
class MonitorSettings:
    """What the monitor does. Times are in seconds. The file sets the attributes up to `replicas`.

    Attributes:
        leader_regions: Where the leader should be, best first.
        dead_after: The silence after which a member is dead. None: no member ever is.
        stable_for: How long a node must be ready before it leads or replaces a voter.
        hosts: The command that creates, lists and destroys hosts. Empty: there is none.
        http: host:port for the metrics. Empty: none.
        replicas: The limits by region. Other regions are not scaled.
        busy_above: A region gets a replica if its nodes use this share of a core for `busy_for`.
        idle_below: It loses one if they use less than this share for `idle_for`.
        replace_every: The least time between two replacements of voters.
        directory: The working directory of `hosts`.
    """

    leader_regions: tuple[str, ...] = ()
    dead_after: float | None = None
    stable_for: float = 30.0
    hosts: tuple[str, ...] = ()
    http: str = ""
    replicas: Mapping[str, Replicas] = field(default_factory=dict)
    busy_above: float = 0.7
    busy_for: float = 120.0
    idle_below: float = 0.3
    idle_for: float = 900.0
    replace_every: float = 3600.0
    directory: Path = Path()


def load(path: Path) -> MonitorSettings:
    """Reads and checks a monitor.toml.

    Raises:
        ConfigError: The file is invalid. The message names the key, its value and the remedy.
    """
    directory = path.absolute().parent
    top = TomlTable(read_toml(path, "copy deploy/monitor.example.toml"), f"{path}:", directory)
    if top.has("cluster"):
        top.refuse("cluster", "this is a cluster.toml; give a monitor.toml, and --endpoints")
    regions = 'write a list of regions, such as ["us-east", "eu-west"]'
    command = 'write a command and its arguments, such as ["./hosts.sh"]'
    settings = MonitorSettings(
        leader_regions=top.one_or_more("leader_regions", regions, ()),
        dead_after=top.duration("dead_after", "10m", "1m", "30d")
        if top.has("dead_after")
        else None,
        stable_for=top.duration("stable_for", "30s", "1s", "1h"),
        hosts=top.texts("hosts", command) if top.has("hosts") else (),
        http=top.address("http", 'write host:port, such as "127.0.0.1:7300"')
        if top.has("http")
        else "",
        replicas=_replicas(top),
        directory=directory,
    )
    top.finish()
    if settings.replicas and not settings.hosts:
        top.refuse("hosts", f"is missing, but [replicas] needs it; {command}")
    for program in settings.hosts[:1]:
        if shutil.which(directory / program if "/" in program else program) is None:
            top.refuse("hosts", f"{program} does not exist, or is not executable")
    return settings


def _replicas(top: TomlTable) -> dict[str, Replicas]:
    regions = top.table("replicas")
    if regions is None:
        return {}
    found = {}
    for region, table in regions.subtables().items():
        if unusable := unusable_node_id(f"{region}-replica{REPLICAS_MAX}"):
            regions.refuse(region, f"the region is part of its replicas' ids, which {unusable}")
        least = table.integer("min", 0, 0, _SCALED_MAX)
        found[region] = Replicas(least, table.integer("max", least, least, _SCALED_MAX))
        table.finish()
    if sum(limits.max for limits in found.values()) > _SCALED_MAX:
        top.refuse("replicas", f"the sum of all max must be at most {_SCALED_MAX}")
    return found
