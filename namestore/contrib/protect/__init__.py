"""Lets PostgreSQL enforce the registry for every writer; see design/triggers.md.

`install` creates the objects of the SQL files and the triggers of `columns`, and `rows` registers
the existing names. The triggers call an `agent`, which claims in `calls` and settles in `settler`.
"""

from importlib.util import find_spec

from namestore.errors import NotInstalled

if find_spec("psycopg") is None:
    raise NotInstalled(
        "protect, unprotect and agent need the driver psycopg, which is not installed; run: "
        "pip install 'namestore[postgres]'",
        missing="psycopg",
    )
