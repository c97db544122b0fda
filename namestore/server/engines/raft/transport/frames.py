"""Frames, which delimit the messages on a connection.

A frame is four bytes of length (big-endian), the body, and the body's CRC-32, because TCP's own
checksum has only 16 bits. Invariant: memory use depends on the bytes received, never on a declared
length.
"""

import struct
from zlib import crc32

from namestore.server.engines.raft.messages import (
    REASON_CHARACTERS_MAX,
    Hello,
    Ping,
    Pong,
    Rejection,
    encode,
)

HEADER = struct.Struct(">I")
_CHECKSUM = struct.Struct(">I")
# Enough for a greeting or refusal. Peers whose greeting is not accepted yet cannot send more.
GREETING_BYTES_MAX = 4 * 1024
# The beginnings of TLS handshake and alert records. As a frame length they exceed any limit.
_TLS_BEGINNINGS = (b"\x16\x03", b"\x15\x03")


class MalformedFrame(ValueError):
    """The stream is not a sequence of frames."""


def frame(body: bytes) -> bytes:
    """Adds the length before a body, and its checksum after it."""
    return HEADER.pack(len(body)) + body + _CHECKSUM.pack(crc32(body))


class FrameReader:
    """Splits a stream of bytes into frames.

    Attributes:
        body_bytes_max: The size limit for a body; raised once the peer's greeting is accepted.
        held: The bytes that have not been returned yet. Read-only.
    """

    def __init__(self, body_bytes_max: int = GREETING_BYTES_MAX) -> None:
        self.body_bytes_max = body_bytes_max
        self.held = bytearray()

    def __len__(self) -> int:
        """The number of bytes that have not been returned yet."""
        return len(self.held)

    def feed(self, data: bytes | memoryview) -> None:
        """Appends a copy of the next bytes of the stream."""
        self.held += data

    def clear(self) -> None:
        """Discards the bytes that have not been returned yet."""
        self.held.clear()

    @property
    def has_frame(self) -> bool:
        """Whether `next_frame` would return a body or raise."""
        buffer = self.held
        if len(buffer) < HEADER.size:
            return False
        (length,) = HEADER.unpack_from(buffer)
        end = HEADER.size + length + _CHECKSUM.size
        return not 0 < length <= self.body_bytes_max or len(buffer) >= end

    def next_frame(self) -> bytes | None:
        """The body of the next frame, or None if the frame is incomplete.

        Raises:
            MalformedFrame: The declared length is zero or exceeds `body_bytes_max`, or the body
                does not match its checksum.
        """
        buffer = self.held
        if len(buffer) < HEADER.size:
            return None
        (length,) = HEADER.unpack_from(buffer)
        if not 0 < length <= self.body_bytes_max:
            if bytes(buffer[:2]) in _TLS_BEGINNINGS:
                raise MalformedFrame("the peer uses TLS, but this node does not")
            raise MalformedFrame(
                f"a frame has {length} bytes, but must have 1 to {self.body_bytes_max}"
            )
        end = HEADER.size + length
        if len(buffer) < end + _CHECKSUM.size:
            return None
        body = bytes(memoryview(buffer)[HEADER.size : end])
        (checksum,) = _CHECKSUM.unpack_from(buffer, end)
        if crc32(body) != checksum:
            raise MalformedFrame("a message does not match its checksum")
        del buffer[: end + _CHECKSUM.size]
        return body


PING_FRAME = frame(encode(Ping()))
PONG_FRAME = frame(encode(Pong()))


def greeting_frame(greeting: Hello | Rejection) -> bytes:
    """Encodes a greeting or a refusal as a frame."""
    return frame(encode(greeting))


def refusal_frame(reason: str) -> bytes:
    """Encodes the reason for a refusal as a frame, shortened if needed."""
    return greeting_frame(Rejection(printable(reason)))


def printable(reason: str) -> str:
    """Makes a text from a peer or a library safe to log: one line without control characters."""
    words = "".join(c if c.isprintable() else "?" for c in reason[:REASON_CHARACTERS_MAX])
    return words.encode("utf-8", "replace").decode("utf-8")
