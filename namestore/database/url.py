"""Reads and checks the URL of the database. Invariant: no message contains any part of the URL."""

from __future__ import annotations

import os
import re
from typing import Any

import psycopg
from psycopg.conninfo import conninfo_to_dict

from namestore._config import POSTGRES_URL_VARIABLE, PostgresConfig, is_loopback
from namestore.errors import ConfigError

# With an unescaped @ or / in the password, libpq takes a part of it for the host or the database,
# and repeats it in its messages.
_URL = re.compile(r"postgres(ql)?://([^@/]*@)?[^@]*")

# Parameters of libpq that the URL can override.
_DEFAULTS = {
    "application_name": "namestore",
    # If the database has the encoding SQL_ASCII, psycopg would return text as bytes.
    "client_encoding": "UTF8",
    "connect_timeout": 3,
    # Of several hosts, use the primary. A standby would answer with outdated names.
    "target_session_attrs": "read-write",
    # Notice within seconds that the database's machine is gone.
    "keepalives_idle": 2,
    "keepalives_interval": 1,
    "tcp_user_timeout": 5000,
}
_OF_A_HOST = ("host", "hostaddr", "port")

Host = dict[str, str]


def connection_parameters(config: PostgresConfig, *, allow_insecure: bool) -> dict[str, Any]:
    """Returns the arguments for `psycopg.connect`. It reads the file anew, for a changed password.

    Raises:
        ConfigError: The URL is missing or invalid, or would not protect traffic on the network.
    """
    url, source = _read(config)
    parameters = url_parameters(url, source)
    if not allow_insecure and not _is_protected(parameters):
        raise ConfigError(
            f"{source} names a database on another machine, but does not verify its certificate; "
            "add ?sslmode=verify-full&sslrootcert=FILE, or set allow_insecure_network = true under "
            "[cluster] if the network itself is private"
        )
    return parameters


def url_parameters(url: str, source: str) -> dict[str, Any]:
    """Returns the arguments for `psycopg.connect`. Raises a `ConfigError` that names `source`."""
    try:
        if not _URL.fullmatch(url):
            raise ValueError
        return _DEFAULTS | conninfo_to_dict(url)
    except (psycopg.Error, ValueError):
        raise ConfigError(
            f"{source} does not have the form postgresql://user:password@host:5432/database; in "
            "the password, write %40 for @, %2F for / and %25 for %"
        ) from None


def hosts_in(parameters: dict[str, Any]) -> list[Host]:
    """Returns the parameters of each host, if there are several."""
    lists = {key: str(parameters[key]).split(",") for key in _OF_A_HOST if parameters.get(key)}
    count = max(map(len, lists.values()), default=1)
    if count == 1 or any(len(values) not in (1, count) for values in lists.values()):
        return []  # the driver explains lists of different lengths
    return [{key: each[n % len(each)] for key, each in lists.items()} for n in range(count)]


def _read(config: PostgresConfig) -> tuple[str, str]:
    """Returns the URL, and a description of its source."""
    if config.url:
        return config.url, "--postgres"
    if config.url_file is not None:
        source = f"the URL in {config.url_file}"
        try:
            return config.url_file.read_text("utf-8", "replace").strip(), source
        except OSError as error:
            raise ConfigError(
                f'[postgres] url_file = "{config.url_file}" cannot be read: {error.strerror}',
                field="url_file",
            ) from None
    if url := os.environ.get(POSTGRES_URL_VARIABLE, "").strip():
        return url, POSTGRES_URL_VARIABLE
    raise ConfigError(
        f"the URL of the database is missing; set url_file under [postgres], or the variable "
        f"{POSTGRES_URL_VARIABLE}",
        field="url_file",
    )


def _is_protected(parameters: dict[str, Any]) -> bool:
    """Whether the database is on this machine, or must present a valid certificate."""

    def setting(name: str) -> str:
        return str(parameters.get(name) or os.environ.get(f"PG{name.upper()}", ""))

    hosts = (setting("hostaddr") or setting("host")).split(",")
    is_local = all(not host or host.startswith("/") or is_loopback(host) for host in hosts)
    return (is_local and not setting("service")) or setting("sslmode").startswith("verify-")
