"""A gRPC client made of raw HTTP/2 frames. It can misbehave, for example by not reading answers."""

import asyncio
import struct
from contextlib import suppress
from typing import Self

from google.protobuf.message import Message
from h2.connection import H2Connection
from h2.errors import ErrorCodes
from h2.settings import SettingCodes, Settings


class RawCaller:
    """A connection. It never looks at what the node sends.

    Args:
        address: host:port of a node.
        window: Flow-control window of each stream in bytes. It is never extended.
    """

    def __init__(self, address: str, window: int = 0) -> None:
        self._address = address
        self._h2 = H2Connection()
        self._h2.local_settings = Settings(True, {SettingCodes.INITIAL_WINDOW_SIZE: window})

    async def __aenter__(self) -> Self:
        host, port = self._address.rsplit(":", 1)
        reader, self._writer = await asyncio.open_connection(host, int(port))
        self._h2.initiate_connection()
        self._hears = asyncio.create_task(reader.read(-1))
        return self

    async def __aexit__(self, *_: object) -> None:
        self._hears.cancel()
        self._writer.close()

    async def call(self, path: str, *messages: Message, more: bool = False) -> None:
        """Starts a call, such as "pkg.Service/Method". `more`: more requests follow later."""
        stream = self._h2.get_next_available_stream_id()
        target = {":method": "POST", ":scheme": "http", ":path": f"/{path}", ":authority": "x"}
        fields = target | {"te": "trailers", "content-type": "application/grpc"}
        self._h2.send_headers(stream, list(fields.items()))
        for message in messages:
            body = message.SerializeToString()
            is_last = message is messages[-1] and not more
            self._h2.send_data(stream, struct.pack(">?I", False, len(body)) + body, is_last)
        await self._send()

    async def closed(self) -> None:
        """Waits until the node has closed the connection."""
        with suppress(ConnectionError):
            await self._hears

    async def leave(self) -> None:
        """Cancels the latest call."""
        self._h2.reset_stream(self._h2.highest_outbound_stream_id, ErrorCodes.CANCEL)
        await self._send()

    async def _send(self) -> None:
        self._writer.write(self._h2.data_to_send())
        await self._writer.drain()
