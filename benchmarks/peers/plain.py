"""Minimal gRPC and HTTP clients that send each call by itself.

They stand in for applications in other languages. They do almost no work, because callers share
the processor with the servers: a Python gRPC client would use more of it than a server does, and
hide the difference between the servers. Each caller stays with one node.
"""

from __future__ import annotations

import asyncio
import itertools
import re
import struct
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Any

import hpack

from benchmarks.peers.interface import BenchmarkError

# HTTP/2 (RFC 9113).
_PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
_DATA, _HEADERS, _RST_STREAM, _SETTINGS, _PING, _GOAWAY, _WINDOW_UPDATE = 0, 1, 3, 4, 6, 7, 8
_END_STREAM = _ACK = 1
_END_HEADERS = 4
_FRAME = struct.Struct(">IBI")  # length and type, flags, stream
_WINDOW_BYTES = 2**31 - 2**16  # enough for all answers of a round
_MESSAGE = struct.Struct(">BI")  # gRPC's prefix: not compressed, length
_CONTENT_LENGTH = re.compile(rb"\r\ncontent-length: *(\d+)", re.IGNORECASE)

# Sends a request: the method with the path, and a JSON body. Returns the status and the body.
Http = Callable[[str, bytes], Awaitable[tuple[int, bytes]]]


class PlainClient:
    """Gives each concurrent caller a connection, or a share of one."""

    def __init__(
        self,
        slots: Sequence[Callable[[str], Awaitable[bool]]],
        writers: Sequence[asyncio.StreamWriter],
    ) -> None:
        self._free, self._writers = list(slots), writers

    async def register(self, name: str) -> bool:
        slot = self._free.pop()
        try:
            return await slot(name)
        finally:
            self._free.append(slot)

    async def close(self) -> None:
        for writer in self._writers:
            writer.close()


async def connect_grpc(
    endpoints: Sequence[str], callers: int, register: Callable[[Channel, str], Awaitable[bool]]
) -> PlainClient:
    """Opens one HTTP/2 connection to each node, and spreads the callers over them."""
    links = [await Channel.open(each) for each in endpoints]
    slots = [partial(register, links[number % len(links)]) for number in range(callers)]
    return PlainClient(slots, [link.writer for link in links])


async def connect_http(
    endpoints: Sequence[str], callers: int, register: Callable[[Http, str], Awaitable[bool]]
) -> PlainClient:
    """Opens one HTTP/1.1 connection for each caller, spread over the nodes."""
    chosen = itertools.islice(itertools.cycle(endpoints), callers)
    links = [_HttpConnection(each, *await _open(each)) for each in chosen]
    slots = [partial(register, link.call) for link in links]
    return PlainClient(slots, [link.writer for link in links])


async def _open(endpoint: str) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    host, _, port = endpoint.rpartition(":")
    return await asyncio.open_connection(host, int(port))


def _frame(kind: int, flags: int, stream: int, payload: bytes = b"") -> bytes:
    return _FRAME.pack(len(payload) << 8 | kind, flags, stream) + payload


class Channel:
    """Unary calls over one connection. Requests are too small to exhaust the server's window."""

    def __init__(
        self, endpoint: str, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        self.writer, self._reader, self._endpoint = writer, reader, endpoint
        self._encoder = hpack.Encoder()
        # By path: headers that only refer to HPACK's table.
        self._short_headers: dict[str, bytes] = {}
        self._streams = itertools.count(1, 2)
        self._waiting: dict[int, tuple[asyncio.Future[bytes], bytearray]] = {}
        window = _frame(_WINDOW_UPDATE, 0, 0, _WINDOW_BYTES.to_bytes(4))
        writer.write(_PREFACE + _frame(_SETTINGS, 0, 0) + window)
        self._reading = asyncio.create_task(self._read())

    @classmethod
    async def open(cls, endpoint: str) -> Channel:
        """Connects to a server."""
        return cls(endpoint, *await _open(endpoint))

    async def call(self, path: str, message: Any, response_type: Any) -> Any:
        """Sends a protobuf message to a method, and returns the response."""
        if self._reading.done():
            raise BenchmarkError("the server closed the connection")
        stream, request = next(self._streams), message.SerializeToString()
        answer: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()
        self._waiting[stream] = answer, bytearray()
        self.writer.write(
            _frame(_HEADERS, _END_HEADERS, stream, self._headers(path))
            + _frame(_DATA, _END_STREAM, stream, _MESSAGE.pack(0, len(request)) + request)
        )
        if not (data := await answer):
            raise ConnectionError("the call ended with an error instead of a response")
        return response_type.FromString(data[_MESSAGE.size :])

    def _headers(self, path: str) -> bytes:
        if path in self._short_headers:
            return self._short_headers[path]
        headers: dict[bytes | str, bytes | str] = {
            ":method": "POST",
            ":scheme": "http",
            ":path": path,
            ":authority": self._endpoint,
            "content-type": "application/grpc",
            "te": "trailers",
        }
        encoded = self._encoder.encode(headers)
        if len(encoded) == len(headers):  # one index for each
            self._short_headers[path] = encoded
        else:  # the table has new entries, which move the others
            self._short_headers.clear()
        return encoded

    async def _read(self) -> None:
        try:
            while True:
                head, flags, stream = _FRAME.unpack(await self._reader.readexactly(_FRAME.size))
                kind, payload = head & 0xFF, await self._reader.readexactly(head >> 8)
                if kind == _GOAWAY:
                    return
                self._receive(kind, flags, stream, payload)
        except (asyncio.IncompleteReadError, ConnectionError):
            return
        finally:
            for answer, _ in self._waiting.values():
                answer.set_result(b"")

    def _receive(self, kind: int, flags: int, stream: int, payload: bytes) -> None:
        if kind in (_SETTINGS, _PING) and not flags & _ACK:
            self.writer.write(_frame(kind, _ACK, 0, payload if kind == _PING else b""))
        elif stream in self._waiting:
            answer, data = self._waiting[stream]
            if kind == _DATA:
                data += payload
            if kind == _RST_STREAM or (kind == _HEADERS and flags & _END_STREAM):
                del self._waiting[stream]
                answer.set_result(bytes(data))


class _HttpConnection:
    """One request at a time over a connection that stays open."""

    def __init__(
        self, endpoint: str, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        self.writer, self._reader = writer, reader
        self._headers = f"Host: {endpoint}\r\nContent-Type: application/json\r\n"

    async def call(self, line: str, body: bytes) -> tuple[int, bytes]:
        """See `Http`."""
        head = f"{line} HTTP/1.1\r\n{self._headers}Content-Length: {len(body)}\r\n\r\n"
        self.writer.write(head.encode() + body)
        answer = await self._reader.readuntil(b"\r\n\r\n")
        length = _CONTENT_LENGTH.search(answer)
        if length is None:
            raise BenchmarkError(f"the response has no Content-Length: {answer!r}")
        status, body = int(answer.split(b" ", 2)[1]), await self._reader.readexactly(int(length[1]))
        if status >= 500:
            raise ConnectionError(f"HTTP status {status}: {body!r}")
        return status, body
