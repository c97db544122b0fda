"""`--recover-alone`: the survivor of a lost majority becomes a new cluster of one.

It rebuilds the state from the node's own state and log, and puts it into a new data directory, like
a backup. Only then does the new directory replace the old one, which is kept beside it. An
interruption at any point loses no data.

All entries of the log count, even those that this node does not know to be committed, because the
other nodes may have committed and acknowledged them. Changes that the others accepted without this
node are lost.
"""

from __future__ import annotations

import asyncio
import shutil
import socket
import time
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from namestore.backup.archive import Moment
from namestore.backup.rebuild import RebuiltState, describe
from namestore.config import ClusterConfig, split_address
from namestore.core.backup import chunks, read_chunk
from namestore.errors import Refused, StorageError
from namestore.logs import get_logger
from namestore.server.recovery.rejoin import Confirm
from namestore.server.recovery.restore import begin, temporary
from namestore.storage.data_dir import DataDirectory, reconcile
from namestore.storage.errors import unusable
from namestore.storage.files import sync_directory

_CONNECT_S = 2.0
# Follows the name of the data directory in the name of the old one.
_ASIDE = ".before-"

_log = get_logger(__name__)


def recover_alone(config: ClusterConfig, node_id: str, confirm: Confirm) -> bool:
    """Makes a node the only member of a new cluster. Blocks. The node must not be running.

    Returns:
        False if the operator declined, and nothing was done.

    Raises:
        Refused: Another node is running. It could have newer names, and would continue the old
            cluster.
        StorageError: The node has no data, or its data is damaged or in use.
    """
    _check_alone(config, node_id)
    path = config.node(node_id).data_dir
    now = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
    aside = path.with_name(f"{path.name}{_ASIDE}{now}")
    beginning = path.with_name(f"{path.name}.beginning")
    if not path.exists():
        raise StorageError(f"{path}: there is no data to recover{_remedy(path)}", path=str(path))
    old = DataDirectory.open(path, config.name, node_id)
    try:
        with (
            temporary(path) as directory,
            RebuiltState(directory / "state") as state,
        ):
            _rebuild(old, state)
            meta = state.meta
            if not meta.revision:
                raise StorageError(
                    f"{path}: there are no names to recover{_remedy(path)}", path=str(path)
                )
            if not confirm(
                f"{node_id} becomes a new one-node cluster with {meta.name_count:,} names, as of "
                f"{describe(Moment.of(meta))}. Changes that did not reach this node are lost. The "
                "other nodes must not start again with their old data: two of them would "
                f"continue as the old cluster. The old data of {node_id} stays in {aside}"
            ):
                return False
            shutil.rmtree(beginning, ignore_errors=True)  # of an interrupted attempt
            own = replace(config.node(node_id), data_dir=beginning)
            asyncio.run(begin(replace(config, nodes=(own,)), node_id, state))
    finally:
        old.close()
    try:
        path.rename(aside)
        beginning.rename(path)
        sync_directory(path.parent)
    except OSError as error:
        raise unusable(path, f"be replaced by {beginning}", error) from error
    _log.info("recover.complete", node=node_id, old_data=str(aside))
    return True


def _remedy(path: Path) -> str:
    """Returns what to do if an interrupted attempt has moved the old data, but not the new."""
    moved = sorted(path.parent.glob(f"{path.name}{_ASIDE}*"))
    if not moved:
        return ""
    away = f"move {path} away, " if path.exists() else ""
    return f"; {away}rename {moved[-1]} to {path.name}, and run this again"


def _check_alone(config: ClusterConfig, node_id: str) -> None:
    for other in config.nodes:
        if other.id == node_id:
            continue
        # OSError: it does not run, or cannot be reached from here.
        with suppress(OSError), socket.create_connection(split_address(other.grpc), _CONNECT_S):
            raise Refused(
                f"{other.id} is running at {other.grpc}. If the cluster has a majority, replace "
                "the lost nodes. Otherwise, stop all nodes and run this command on the node with "
                "the highest revision"
            )


def _rebuild(old: DataDirectory, rebuilt: RebuiltState) -> None:
    """Copies the state of a node, and applies the rest of its log to the copy."""
    log, state = old.open_log(), old.open_state()
    reconcile(log, state)
    with state.view() as view:
        for chunk in chunks(view, view.meta):
            rebuilt.add(read_chunk(chunk)[0])
        rebuilt.begin(view.meta)
    for index in range(rebuilt.meta.applied_index + 1, log.last_index + 1):
        rebuilt.apply(log.entries(index, 1)[0])
