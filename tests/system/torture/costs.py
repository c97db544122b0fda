"""`make torture-costs`: searches for requests that cost a node the most processor time.

First it searches for the most expensive local parts of each policy. Then it sends requests with
them to every rpc of a node, over gRPC and HTTP, with all rights, few rights and no token. It keeps
and varies the requests with the most processor time per byte, and those that hold the event loop
the longest. It measures processor time, so other work on the machine matters little.

Exit codes: 0 the test passed; 1 a request held the event loop for more than 100 ms, filled the log,
or caused an internal error.
"""

import argparse
import asyncio
import json
import multiprocessing
import resource
import ssl
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import replace
from hashlib import sha256
from multiprocessing.connection import Connection
from pathlib import Path
from random import Random
from typing import Any, NamedTuple
from urllib.parse import quote

import grpc
import httpx
from grpc_health.v1 import health_pb2
from grpc_reflection.v1alpha import reflection_pb2

from namestore import NameStore
from namestore.api.limits import REQUEST_BYTES_MAX
from namestore.api.methods import METHODS
from namestore.api.names import normalized_name
from namestore.errors import InvalidName
from namestore.policy import Policy, Profile
from namestore.server import logs
from namestore.server.config import CallersConfig, ClusterConfig, TokenConfig, dev_config
from namestore.server.http.operations import OPERATIONS, Operation
from namestore.server.main import serve
from namestore.server.policy.judge import Judge
from tests.support.certificates import Authority
from tests.support.servers import closed_port
from tests.system.torture import shapes
from tests.system.torture.shapes import Shape, Text

_HELD_MS_MAX = 100
_LOG_BYTES_MAX = 2000
# Any call costs a little, however short it is. So each counts as this much longer.
_CALL_BYTES = 1000
_PATIENCE_S = 20.0
# A watch never ends by itself.
_WATCH_S = 0.2

_STRICT: Any = {"look_alikes": True, "squeeze": True}
_POLICIES = {
    "user": Policy(Profile.USERNAME, reserved_shipped=True, **_STRICT),
    "email": Policy(Profile.EMAIL, look_alikes=True),
    "post": Policy(Profile.USERNAME, scoped=True, **_STRICT),
    "exact": Policy(profile="exact", reserved_shipped=True, **_STRICT),
    "words": Policy(
        profile="exact", reserved=(*(f"*a{'?' * 120}{n}#*" for n in range(15)), "*a*#?*"), **_STRICT
    ),
}
# By token. Rights for a part of a namespace need the policy's spelling of each name.
_RIGHTS = {
    "all": ("*",),
    "parts": tuple(f"*:{namespace}:{digit}" for namespace in shapes.NAMESPACES for digit in "01a"),
    "other": ("check:other:",),
}
_TOKENS = ("all", "all", "all", "parts", "other", "")


class Target(NamedTuple):
    """An rpc at one port. `operation` is None for gRPC."""

    path: str
    message: Any
    operation: Operation | None = None


class Request(NamedTuple):
    """A request to a target. An empty token is not sent."""

    target: Target
    token: str
    shape: Shape


class Cost(NamedTuple):
    """What a request cost.

    Attributes:
        held_ms: The processor time of the longest turn of the event loop.
        total_ms: The processor time of all threads.
        peak_mib: The most memory that the node has used so far.
    """

    held_ms: float
    total_ms: float
    peak_mib: int
    request_bytes: int = 0
    log: str = ""
    result: str = ""

    @property
    def us_per_byte(self) -> float:
        """The processor time for each byte of the request."""
        return 1000 * self.total_ms / (self.request_bytes + _CALL_BYTES)


def targets() -> list[Target]:
    """Returns every rpc at both ports, including those that need no token."""
    public = [*health_pb2.DESCRIPTOR.services_by_name.values()]
    public += reflection_pb2.DESCRIPTOR.services_by_name.values()
    return [
        *(Target(each.path, each.request_type.DESCRIPTOR) for each in METHODS.values()),
        *(Target(f"/{s.full_name}/{m.name}", m.input_type) for s in public for m in s.methods),
        *(Target(f"{o.verb} {o.path}", o.method.request_type.DESCRIPTOR, o) for o in OPERATIONS),
    ]


# -- the node -------------------------------------------------------------------------------------


def _serve(config: ClusterConfig, log: Path, pipe: Connection) -> None:
    """Runs a node. For each message in the pipe, it sends its `Cost` since the previous one."""

    async def meter(_: object) -> None:
        held_s, began_s = 0.0, time.process_time()
        while True:
            before_s = time.thread_time()
            await asyncio.sleep(0.002)
            held_s = max(held_s, time.thread_time() - before_s)
            if pipe.poll():
                pipe.recv()
                peak_mib = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss // 1024
                pipe.send((1000 * held_s, 1000 * (time.process_time() - began_s), peak_mib))
                held_s, began_s = 0.0, time.process_time()

    logs.configure(stream=log.open("a"))
    serve(config, "dev", meter)


class Bench:
    """Sends requests to a node, and measures them."""

    def __init__(self, config: ClusterConfig, authority: Path, log: Path, pipe: Connection) -> None:
        node = config.nodes[0]
        self._pipe, self._log = pipe, log.open()
        self._meter()  # waits for the node
        with NameStore(node.grpc, tls=authority, token="all", timeout=60) as names:
            for namespace, policy in _POLICIES.items():
                names.put_namespace(namespace, policy)
                names.lookup(f"{namespace}:a")  # compiles the policy
        trust = grpc.ssl_channel_credentials(authority.read_bytes())
        self._grpc = grpc.secure_channel(
            node.grpc, trust, [("grpc.max_receive_message_length", -1)]
        )
        context = ssl.create_default_context(cafile=authority)
        self._http = httpx.Client(base_url=f"https://{node.http}", verify=context)

    def cost(self, request: Request) -> Cost:
        """Sends a request, and waits for its answer."""
        headers = {"authorization": f"Bearer {request.token}"} if request.token else {}
        send = self._over_grpc if request.target.operation is None else self._over_http
        self._meter()
        self._log.read()
        size, result = send(request, headers)
        return self._meter()._replace(request_bytes=size, log=self._log.read(), result=result)

    def _meter(self) -> Cost:
        self._pipe.send(None)
        return Cost(*self._pipe.recv())

    def _over_grpc(self, request: Request, headers: dict[str, str]) -> tuple[int, str]:
        path = request.target.path
        data = shapes.encoded(request.shape, request.target.message, REQUEST_BYTES_MAX - 100_000)
        timeout = _WATCH_S if path.endswith("/Watch") else _PATIENCE_S
        call: Any = self._grpc.stream_stream(path)(iter([data]), timeout, tuple(headers.items()))
        with suppress(grpc.RpcError):
            list(call)
        return len(data), call.code().name

    def _over_http(self, request: Request, headers: dict[str, str]) -> tuple[int, str]:
        operation = request.target.operation
        assert operation is not None
        values = shapes.as_json(request.shape, request.target.message, operation.body_bytes_max)
        values.pop("request_id", None)
        body = values if operation.body in ("", "*") else values.pop(operation.body, {})
        names = {name: str(body.pop(name, "a"))[:1200] for name in operation.in_path}
        path = operation.path.format_map(
            {k: quote(v, "", errors="ignore") for k, v in names.items()}
        )
        query = {k: str(v)[:1200].lower() for k, v in values.items() if k in operation.in_query}
        data = json.dumps(body, ensure_ascii=False, separators=(",", ":")) if operation.body else ""
        content = data.encode(errors="ignore")
        try:
            answer = self._http.request(
                operation.verb,
                path,
                params={k: v.encode(errors="ignore").decode() for k, v in query.items()},
                content=content,
                headers={**headers, "content-type": "application/json"},
                timeout=_WATCH_S if operation.method.streams else _PATIENCE_S,
            )
        except httpx.TransportError as error:
            return len(path) + len(content), type(error).__name__
        return len(path) + len(content), str(answer.status_code)


@contextmanager
def _bench(directory: Path) -> Iterator[Bench]:
    authority = Authority(directory / "tls")
    files = authority.issue("dev")
    tokens = [TokenConfig(k, sha256(k.encode()).digest(), may) for k, may in _RIGHTS.items()]
    config = dev_config(directory / "data", closed_port(), closed_port())
    config = replace(config, callers=CallersConfig(files.certificate, files.key, tokens=(*tokens,)))
    log = directory / "log"
    log.touch()
    spawn = multiprocessing.get_context("spawn")
    ours, theirs = spawn.Pipe()
    process = spawn.Process(target=_serve, args=(config, log, theirs))
    process.start()
    theirs.close()
    try:
        yield Bench(config, authority.certificate, log, ours)
    finally:
        process.kill()
        process.join()


# -- the search -----------------------------------------------------------------------------------


def expensive_names(rng: Random, seconds: float) -> list[Text]:
    """Returns the most expensive valid names of each policy, in all and per byte."""
    names = [Text(namespace, "0", (("a", 1),)) for namespace in shapes.NAMESPACES]
    for namespace, policy in _POLICIES.items():
        judge, end = Judge(policy), time.process_time() + seconds / len(_POLICIES)
        best = dict.fromkeys((0, 1), (0.0, Text(namespace, "0", (("a", 1),))))
        while time.process_time() < end:
            text = shapes.varied_text(rng, rng.choice(list(best.values()))[1])
            text = text if rng.random() < 0.7 else shapes.random_text(rng, namespace)
            for power, (most, _) in best.items():
                if all(_local_part_us(judge, text, power) > most for _ in range(2)):
                    best[power] = _local_part_us(judge, text, power), text
        print(
            f"{namespace}: up to {best[0][0] / 1000:.1f} ms for a name, {best[1][0]:.0f} µs a byte"
        )
        names += [text for _, text in best.values()] * 2
    return names


def _local_part_us(judge: Judge, text: Text, power: int) -> float:
    """Returns the time for a local part, divided by its bytes if `power` is 1. 0: it is invalid."""
    local_part = text.local_part()
    try:
        began = time.thread_time()
        normalized_name(f"a:{local_part[:2000]}")
    except InvalidName:
        return 0.0
    judge.judge(local_part)
    return float((time.thread_time() - began) * 1e6 / max(64, len(local_part.encode())) ** power)


def search(bench: Bench, rng: Random, names: Sequence[Text], seconds: float) -> int:
    """Searches, and prints the worst request for each target. Returns the number of findings."""
    everywhere, end = targets(), time.monotonic() + seconds
    # Each list of a request makes its target more likely.
    likely = everywhere + 10 * [
        t for t in everywhere for f in t.message.fields if shapes.has_lists(f)
    ]
    # By target and measure.
    worst: dict[tuple[str, str], tuple[Request, Cost]] = {}
    findings = sent = peak_mib = 0
    while sent < len(everywhere) or time.monotonic() < end:
        if sent < len(everywhere) or rng.random() < 0.5:
            target = everywhere[sent] if sent < len(everywhere) else rng.choice(likely)
            request = Request(target, "all", shapes.random_shape(rng, target.message, names))
        else:
            kept = list(worst.values())
            ((request, _),) = rng.choices(kept, [min(cost.held_ms, 20) for _, cost in kept])
            shape = shapes.varied_shape(rng, request.shape, request.target.message, names)
            request = Request(request.target, rng.choice(_TOKENS), shape)
        cost, sent = bench.cost(request), sent + 1
        if cost.held_ms > _HELD_MS_MAX:  # perhaps by work that an earlier request has left
            cost = min(cost, bench.cost(request), bench.cost(request))
        peak_mib = cost.peak_mib
        if cost.held_ms > _HELD_MS_MAX or len(cost.log) > _LOG_BYTES_MAX or "[error" in cost.log:
            findings += 1
            print(f"FOUND {_line(request, cost)}\n  {request.shape!a}\n  {cost.log[:2000]}")
            continue  # its variants would find the same
        for measure in ("held_ms", "us_per_byte"):
            before = worst.get((request.target.path, measure))
            if before is None or getattr(cost, measure) > getattr(before[1], measure):
                worst[request.target.path, measure] = request, cost
    for measure in ("held_ms", "us_per_byte"):
        print(f"the most {measure}:")
        found = [each for (_, by), each in worst.items() if by == measure]
        for request, cost in sorted(found, key=lambda each: -getattr(each[1], measure))[:8]:
            print(f"  {_line(request, cost)}")
    print(
        f"{sent} requests to {len(everywhere)} targets, {findings} findings, {peak_mib} MiB at most"
    )
    return findings


def _line(request: Request, cost: Cost) -> str:
    return (
        f"{cost.held_ms:4.0f} ms held {cost.total_ms:5.0f} ms in all "
        f"{cost.us_per_byte:5.1f} µs/byte {cost.request_bytes:8} bytes  {request.target.path}  "
        f"token {request.token!r}: {cost.result}"
    )


def main() -> int:
    """Runs the search. Returns the exit code."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--minutes", type=float, default=3.0)
    parser.add_argument("--seed", type=int, default=1)
    options = parser.parse_args()
    rng, seconds = Random(options.seed), options.minutes * 60
    names = expensive_names(rng, 0.05 * seconds)
    with tempfile.TemporaryDirectory() as directory, _bench(Path(directory)) as bench:
        return 1 if search(bench, rng, names, 0.9 * seconds) else 0


if __name__ == "__main__":
    sys.exit(main())
