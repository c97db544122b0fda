"""The first steps on PostgreSQL: creating its tables, and checking that a node can use it.

Invariant: only `initialize` creates tables. An empty database may replace one that was lost, and a
registry that began there by itself would grant every name again.
"""

from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager

from namestore.errors import ConfigError, NoPostgres
from namestore.server.config import ClusterConfig, PostgresConfig
from namestore.server.engines.postgres.connections import Failed, Pool, PostgresConnection
from namestore.server.engines.postgres.hosts import PostgresHosts
from namestore.server.engines.postgres.servers import examine
from namestore.server.engines.postgres.tables import Head, Tables


def hosts_of(config: ClusterConfig) -> PostgresHosts:
    """Returns the hosts of the database. Raises `ConfigError` if its URL is missing or invalid."""
    return PostgresHosts(
        config.postgres or PostgresConfig(), allow_insecure=config.allow_insecure_network
    )


def open_tables(
    connection: PostgresConnection, hosts: PostgresHosts, cluster: str
) -> tuple[Tables, Head]:
    """Connects, and checks the server and the tables. Changes nothing.

    Raises:
        ConfigError: A privilege or a setting is wrong, or the tables belong to another cluster.
        NoPostgres: The database cannot be reached, refuses the connection, or has no tables.
        StorageError: Another version of namestore created the tables.
    """
    with _tables(connection, hosts) as tables:
        head = tables.check(connection, cluster)
    if head is None:
        raise NoPostgres(
            f"the schema {hosts.config.schema} at {connection.address} has no tables of "
            "namestore. If the registry has existed before, correct the URL, or restore its "
            "backup. Only for a new registry, run namestore-server once with --init"
        )
    return tables, head


def initialize(config: ClusterConfig, rows: Mapping[bytes, bytes] | None = None) -> bool:
    """Creates the tables. Returns False, without effect, if they exist.

    If it is interrupted, there is no registry yet, and it can run again.

    Args:
        config: A configuration with `[postgres]`.
        rows: The first rows of the state.

    Raises:
        ConfigError, NoPostgres, StorageError: See `open_tables`.
    """
    with _connection(config) as (connection, hosts), _tables(connection, hosts) as tables:
        return tables.create(connection, config.name, rows or {})


def check_postgres(config: ClusterConfig) -> tuple[str, list[str]]:
    """Checks whether a node could start on its database, and changes nothing there.

    Returns a description of the database, and warnings. Raises the same errors as `open_tables`.
    """
    with _connection(config) as (connection, hosts):
        _, head = open_tables(connection, hosts, config.name)
    return f"{connection.product} at {connection.address}", list(hosts.warnings(head.server))


@contextmanager
def _connection(config: ClusterConfig) -> Iterator[tuple[PostgresConnection, PostgresHosts]]:
    hosts = hosts_of(config)
    with closing(Pool(hosts.parameters, 1)) as pool, closing(pool.take()) as connection:
        yield connection, hosts


@contextmanager
def _tables(connection: PostgresConnection, hosts: PostgresHosts) -> Iterator[Tables]:
    """Connects to the primary, and turns `Failed` into an error for the operator."""
    try:
        hosts.survey()
        questions, server = examine(connection)
        if danger := server.danger(hosts.config):
            raise ConfigError(f"the database is not safe: {danger}")
        hosts.check(connection, server)
        yield Tables(hosts.config.schema, questions, is_cockroach=connection.is_cockroach)
    except Failed as error:
        raise NoPostgres(f"the database cannot be used: {error}") from None
