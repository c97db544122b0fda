"""Plain gRPC and HTTP, as the clients of other languages use them. Both send the same requests."""

import base64
import builtins
import json
import re
from collections.abc import Iterator, Sequence
from contextlib import closing
from functools import cache
from http.client import HTTPConnection
from typing import Any
from urllib.parse import quote, urlencode

import grpc

from benchmarks.features.interface import DATABASE, PAYLOAD, Interface
from benchmarks.names import NAMESPACE, POST_NAMESPACE
from benchmarks.processes import BenchmarkError
from benchmarks.systems.interface import CALL_SECONDS
from namestore.api.methods import BY_NAME
from namestore.server.http.mapping import camel
from namestore.server.http.operations import OPERATIONS

_PREFIX = f"{NAMESPACE}:"
_EVENTS_MAX = 256


class _Protocol(Interface):
    def _call(self, rpc: str, **fields: Any) -> Any:
        """Returns the answer to a request. Its fields are attributes, named as in the proto."""
        raise NotImplementedError

    def register(self, name: str, owner: str) -> object:
        return self._call("Register", name=name, owner=owner).record.owner == owner

    def lookup(self, name: str) -> object:
        return self._call("Lookup", name=name).record.owner

    def check(self, name: str) -> bool:
        return self.check_many([name]) == 1

    def suggest(self, name: str) -> int:
        return len(self._call("Suggest", name=name).names)

    def update(self, name: str, owner: str) -> bool:
        return bool(self._call("Update", name=name, owner=owner, payload=PAYLOAD).record.payload)

    def rename(self, name: str, to_name: str, owner: str) -> object:
        answer = self._call("Rename", from_name=name, to_name=to_name, owner=owner)
        return answer.record.display_name == to_name

    def history(self, name: str) -> object:
        return self._call("History", name=name).holdings[0].owner

    def release(self, name: str, owner: str) -> object:
        return self._call("Release", name=name, owner=owner).released

    def reserve(self, name: str, owner: str) -> object:
        return (
            self._call("Register", name=name, owner=owner, default_ttl=True).record.owner == owner
        )

    def confirm(self, name: str, owner: str) -> bool:
        record = self._call("Confirm", name=name, owner=owner).record
        return int(record.mod_revision) > int(record.create_revision)

    def register_all(self, names: Sequence[str], owner: str) -> object:
        return self._call("RegisterMany", mode="ALL_OR_NOTHING", names=names, owner=owner).succeeded

    def register_first(self, names: Sequence[str], owner: str) -> object:
        answer = self._call("RegisterMany", mode="FIRST", names=names, owner=owner)
        return answer.results[-1].registered

    def register_slug(self, title: str, owner: str) -> object:
        answer = self._call("RegisterSlug", prefix=f"{POST_NAMESPACE}:", title=title, owner=owner)
        return answer.record.owner == owner

    def sign_up(self, name: str, owner: str) -> bool:
        self._call("Claim", claim_id=owner, database=DATABASE, owner=owner, names=[name])
        return owner in self._call("Settle", database=DATABASE, committed=[owner]).settled

    def erase(self, owner: str) -> bool:
        return int(self._call("Erase", owner=owner).released) > 0

    def register_many(self, pairs: Sequence[tuple[str, str]]) -> int:
        requests = [{"name": name, "owner": owner} for name, owner in pairs]
        answer = self._call("RegisterMany", mode="INDEPENDENT", requests=requests)
        return sum(result.registered for result in answer.results)

    def check_many(self, names: Sequence[str]) -> int:
        return sum(result.available for result in self._call("Check", names=names).results)

    def list(self, count: int) -> object:
        del count
        owners, token = [], ""
        while True:
            page = self._call("List", prefix=_PREFIX, page_token=token)
            owners += [record.owner for record in page.records]
            if not (token := page.next_page_token):
                return owners


class Grpc(_Protocol):
    """One channel of grpcio to one node."""

    def __init__(self, address: str) -> None:
        self._channel = grpc.insecure_channel(address)
        self._stub = cache(self._new_stub)
        self.check(f"{NAMESPACE}:connects")

    def _new_stub(self, rpc: str) -> Any:
        method = BY_NAME[rpc]
        create = self._channel.unary_stream if method.streams else self._channel.unary_unary
        return create(
            method.path, method.request_type.SerializeToString, method.response_type.FromString
        )

    def _call(self, rpc: str, **fields: Any) -> Any:
        return self._stub(rpc)(BY_NAME[rpc].request_type(**fields), timeout=10 * CALL_SECONDS)

    def lookup_many(self, names: Sequence[str]) -> object:
        return [result.record.owner for result in self._call("LookupMany", names=names).results]

    def export(self, count: int) -> object:
        del count
        return [record.owner for page in self._call("Export") for record in page.records]

    def watch(self, count: int) -> object:
        owners: builtins.list[str] = []
        feed = self._call("Watch", prefix=_PREFIX, from_revision=1, events_max=_EVENTS_MAX)
        while len(owners) < count:
            first = next(feed)
            owners += filter(None, (event.record.owner for event in (first, *first.more)))
        feed.cancel()
        return owners

    def close(self) -> None:
        self._channel.close()


_camel = cache(camel)


class _Json(dict[str, Any]):
    """A JSON object whose fields can be read like those of a message."""

    def __getattr__(self, name: str) -> Any:
        return self[_camel(name)]


class Http(_Protocol):
    """One connection of Python's `http.client` to one node."""

    def __init__(self, address: str) -> None:
        self._address = address
        self._connection = HTTPConnection(address, timeout=CALL_SECONDS)

    def call(self, feature: str, calls: Sequence[Sequence[Any]]) -> tuple[float, Sequence[object]]:
        self._connection.close()  # the node may have closed the idle connection
        self.check(f"{NAMESPACE}:connects")
        return super().call(feature, calls)

    def _call(self, rpc: str, **fields: Any) -> Any:
        operation = next(each for each in OPERATIONS if each.rpc == rpc)
        path = re.sub(r"{(\w+)}", lambda field: quote(fields.pop(field[1])), operation.path)
        in_query = {name: fields.pop(name) for name in operation.in_query if name in fields}
        body = json.dumps(fields, default=_base64) if operation.body else None
        headers = {"Content-Type": "application/json"}
        self._connection.request(operation.verb, f"{path}?{urlencode(in_query)}", body, headers)
        response = self._connection.getresponse()
        answer = json.load(response, object_hook=_Json)
        if response.status != operation.status:
            raise BenchmarkError(f"{operation.verb} {path}: {answer}")
        return _Json({operation.response_body: answer}) if operation.response_body else answer

    def watch(self, count: int) -> object:
        with closing(HTTPConnection(self._address, timeout=CALL_SECONDS)) as connection:
            connection.request("GET", f"/v1/events?prefix={_PREFIX}&from_revision=1")
            owners = _owners_in_feed(connection.getresponse())
            return [next(owners) for _ in range(count)]

    def close(self) -> None:
        self._connection.close()


def _base64(data: bytes) -> str:
    return base64.b64encode(data).decode()


def _owners_in_feed(lines: Iterator[bytes]) -> Iterator[str]:
    for line in lines:
        if line.startswith(b"data: ") and (record := json.loads(line[6:]).get("record")):
            yield record["owner"]
