"""The URLs of PostgreSQL, for nodes and agents. Invariant: no message contains any part of one."""

import re
from typing import Any

import psycopg
from psycopg.conninfo import conninfo_to_dict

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


def url_parameters(url: str, source: str) -> dict[str, Any]:
    """Returns the arguments for `psycopg.connect`. Raises a `ConfigError` that names `source`."""
    try:
        if not _URL.fullmatch(url):
            raise ValueError
        return _DEFAULTS | conninfo_to_dict(url)
    except psycopg.Error, ValueError:
        raise ConfigError(
            f"{source} does not have the form postgresql://user:password@host:5432/database; in "
            "the password, write %40 for @, %2F for / and %25 for %; after a ?, use only "
            "parameters of libpq, such as sslmode"
        ) from None


def hosts_in(parameters: dict[str, Any]) -> list[Host]:
    """Returns the parameters of each host, if there are several."""
    lists = {key: str(parameters[key]).split(",") for key in _OF_A_HOST if parameters.get(key)}
    count = max(map(len, lists.values()), default=1)
    if count == 1 or any(len(values) not in (1, count) for values in lists.values()):
        return []  # the driver explains lists of different lengths
    return [{key: each[n % len(each)] for key, each in lists.items()} for n in range(count)]
