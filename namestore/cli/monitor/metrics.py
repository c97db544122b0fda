"""What the monitor serves for Prometheus: its metrics, and the members as targets."""

import json
import socket
import threading
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import NamedTuple

from namestore.api.addresses import split_address
from namestore.client.values.cluster import MemberState
from namestore.errors import ConfigError

# The description of each metric, by its name. Those that end in _total are counters.
METRICS = {
    "namestore_monitor_last_look_timestamp_seconds": "When the monitor last saw a leader with a "
    "majority; 0 until the first time.",
    "namestore_monitor_missing_voters": "Voters that were dead then, or had left their seats.",
    "namestore_monitor_failed_creations_total": "Hosts that could not be created, or never joined.",
    "namestore_monitor_failed_commands_total": "Runs of the command for hosts that failed or timed "
    "out.",
    "namestore_monitor_command_age_seconds": "Age of the oldest `create` or `destroy` that is "
    "still running; 0 if there is none.",
}
_CALLER_S_MAX = 10.0


class Figures(NamedTuple):
    """The value of each of `METRICS`, and the members at the last look."""

    values: Mapping[str, float]
    members: Sequence[MemberState]


def _metrics(figures: Figures) -> tuple[str, str]:
    # Written by hand, because the monitor needs only the client's packages.
    kinds = {name: "counter" if name.endswith("_total") else "gauge" for name in METRICS}
    return "text/plain; version=0.0.4", "".join(
        f"# HELP {name} {METRICS[name]}\n# TYPE {name} {kinds[name]}\n{name} {value}\n"
        for name, value in figures.values.items()
    )


def _members(figures: Figures) -> tuple[str, str]:
    targets = [
        {"targets": [m.grpc_address], "labels": {"node": m.node_id}} for m in figures.members
    ]
    return "application/json", json.dumps(targets)


@contextmanager
def serving(address: str, figures: Callable[[], Figures]) -> Iterator[None]:
    """Serves `/metrics` and `/members` in threads. Raises `ConfigError` if it cannot listen."""
    host, port = split_address(address)

    class Handler(BaseHTTPRequestHandler):
        timeout = _CALLER_S_MAX

        def do_GET(self) -> None:
            page, present = {"/metrics": _metrics, "/members": _members}.get(self.path), figures()
            if page is None:
                self.send_error(HTTPStatus.NOT_FOUND)
            elif page is _members and not present.members:  # Prometheus then keeps its targets
                self.send_error(HTTPStatus.SERVICE_UNAVAILABLE)
            else:
                kind, text = page(present)
                self.send_response(HTTPStatus.OK)
                self.send_header("Content-Type", kind)
                self.end_headers()
                self.wfile.write(text.encode())

        def log_message(self, *_: object) -> None:
            pass

    class Server(ThreadingHTTPServer):
        address_family = socket.AF_INET6 if ":" in host else socket.AF_INET

    try:
        server = Server((host, port), Handler)
    except OSError as error:
        raise ConfigError(
            f"the monitor cannot listen at {address}: {error.strerror}; correct http in its file"
        ) from error
    with server:
        threading.Thread(target=server.serve_forever, name="monitor-http", daemon=True).start()
        try:
            yield
        finally:
            server.shutdown()
