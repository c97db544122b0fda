"""The command that runs the monitor; see `namestore.cli.monitor`."""

from datetime import UTC, datetime
from functools import partial
from typing import TYPE_CHECKING

import click

from namestore._platform.signals import stopped_by_sigterm
from namestore.cli.options import CliSession, command, connection
from namestore.cli.output import DONE, shown

if TYPE_CHECKING:
    from namestore.cli.monitor.run import MonitorEvent


@command("monitor")
@click.option("--dry-run", is_flag=True, help="Show the next action, but change nothing.")
def monitor_command(session: CliSession, dry_run: bool) -> int:
    """Place the leader, replace dead voters, and scale replicas.

    For this command, --config names a monitor.toml, and --endpoints some nodes of the cluster. It
    needs the right operate, and runs until it is stopped. It is safe to stop it at any time, and to
    run two.
    """
    from namestore.cli.monitor.run import Monitor
    from namestore.cli.monitor.settings import load

    if session.config is None or session.data_dir is not None:
        raise click.UsageError("give --config with a monitor.toml, and the cluster's --endpoints.")
    settings, session.config = load(session.config), None
    session.select_registry()
    endpoints, access = connection(session)
    with stopped_by_sigterm() as stop:
        Monitor(settings, endpoints, access, partial(_print, session), dry_run=dry_run).run(stop)
    return DONE


def _print(session: CliSession, event: MonitorEvent) -> None:
    now, action = datetime.now(UTC), event.action
    value = {
        "time": now,
        "state": event.state,
        "action": action and action.verb.value,
        "node_id": action and action.node_id,
        "message": event.message,
    }
    session.result(f"{now:%Y-%m-%dT%H:%M:%SZ}  {shown(str(event), chars_max=2000)}", value)
