"""The postgres engine: nodes without state, on PostgreSQL or CockroachDB.

The database stores the keys and values of the state. A node runs the state machine on the rows that
it has read, and commits the changes only if no other node has committed since.
"""

from importlib.util import find_spec

from namestore.errors import NotInstalled

if find_spec("psycopg") is None:
    raise NotInstalled(
        "the postgres engine needs the driver psycopg, which is not installed; run: pip install "
        "'namestore[postgres]'",
        missing="psycopg",
    )
