"""An emulator of DynamoDB on loopback: moto, in its own process.

moto checks a condition and then writes, without a lock. Two writes with one condition can then both
succeed, which DynamoDB rules out. This server therefore applies one request at a time.
"""

from __future__ import annotations

import json
import logging
import secrets
import socket
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import closing, contextmanager
from io import BytesIO
from pathlib import Path
from typing import Any

import boto3

from namestore.localcluster.process import HOST, free_ports
from tests.support.eventually import eventually

# In a table whose name begins so, only a consistent `GetItem` finds an item.
LAGGING = "lagging"


class DynamoDB:
    """`client` and `resource` are those of boto3. `environment` leads other programs here."""

    def __init__(self, url: str) -> None:
        self.url = url
        key, secret, region = "access-key", "secret-key", "us-east-1"
        self.environment = {
            "AWS_ENDPOINT_URL": url,
            "AWS_ACCESS_KEY_ID": key,
            "AWS_SECRET_ACCESS_KEY": secret,
            "AWS_REGION": region,
            "AWS_DEFAULT_REGION": region,
        }
        session = boto3.Session(key, secret, region_name=region)
        self.client = session.client("dynamodb", endpoint_url=url)
        self.resource = session.resource("dynamodb", endpoint_url=url)

    def new_table(self, prefix: str = "test", /, **key: str) -> Any:
        """Creates an empty table. `key` has the type of the partition key, and of a sort key."""
        key = key or {"id": "S"}
        return self.resource.create_table(
            TableName=f"{prefix}_{secrets.token_hex(6)}",
            BillingMode="PAY_PER_REQUEST",
            KeySchema=[
                {"AttributeName": name, "KeyType": role}
                for name, role in zip(key, ("HASH", "RANGE"), strict=False)
            ],
            AttributeDefinitions=[
                {"AttributeName": name, "AttributeType": kind} for name, kind in key.items()
            ],
        )

    def close(self) -> None:
        self.client.close()
        self.resource.meta.client.close()


@contextmanager
def dynamodb_emulator() -> Iterator[DynamoDB]:
    """Runs the emulator."""
    (port,) = free_ports(1)
    command = [sys.executable, "-m", __name__, str(port)]
    with subprocess.Popen(command, cwd=Path(__file__).parents[2]) as server:
        try:
            with closing(DynamoDB(f"http://{HOST}:{port}")) as emulator:
                eventually(lambda: _listens(port), "the emulator listens", 120)
                yield emulator
        finally:
            server.kill()


def _listens(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex((HOST, port)) == 0


def _serve(port: int) -> None:
    from moto.server import create_backend_app
    from werkzeug.serving import make_server

    application, lock = create_backend_app("dynamodb"), threading.Lock()

    def one_at_a_time(request: dict[str, Any], start_response: Any) -> Any:
        # Read first: a caller that is paused in the middle of a request must not hold the lock.
        size = int(request.get("CONTENT_LENGTH") or 0)
        body = request["wsgi.input"].read(size)
        request["wsgi.input"] = BytesIO(body)
        if request.get("HTTP_X_AMZ_TARGET", "").endswith(".GetItem"):
            asked = json.loads(body)
            if asked["TableName"].startswith(LAGGING) and not asked.get("ConsistentRead"):
                start_response("200 OK", [("Content-Type", "application/x-amz-json-1.0")])
                return [b"{}"]
        with lock:
            return application(request, start_response)

    logging.getLogger("werkzeug").setLevel(logging.ERROR)
    make_server(HOST, port, one_at_a_time, threaded=True).serve_forever()


if __name__ == "__main__":
    _serve(int(sys.argv[1]))
