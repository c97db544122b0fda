"""Raises `NotInstalled` on import if this Python cannot run a node, because it lacks RocksDB.

The registry for tests needs only `server_packages`, which also install on newer Pythons.
"""

from __future__ import annotations

import sys
from importlib.util import find_spec

from namestore._platform import server_packages, unix  # noqa: F401
from namestore.errors import NotInstalled

_NEEDS_OLDER_PYTHON = (
    "nodes, embedded registries and commands that open their data need Python 3.14, because "
    "rocksdict has no package for this Python; install 'namestore[server]' with that version, or "
    "use the container. Clients, fields, agents and namestore.testing do run on this Python"
)

if find_spec("rocksdict") is None:
    raise NotInstalled(
        _NEEDS_OLDER_PYTHON if sys.version_info >= (3, 15) else server_packages.NEEDS_EXTRA,
        missing="rocksdict",
    )
