"""Writes and reads the tokens with which a caller asks for the next page.

A token contains the last name of a page. It is opaque to callers, but not secret. Its checksum
detects changes.
"""

import base64
import binascii
from hashlib import blake2b

from namestore.errors import InvalidRequest

_TOKEN_VERSION = b"\x01"
_TOKEN_CHECK_BYTES = 8
_TOKEN_CHARS_MAX = 1024


def write_token(last_name: str, prefix: str) -> str:
    """Returns the token of the page after `last_name`."""
    name = last_name.encode()
    data = _TOKEN_VERSION + _token_check(name, prefix) + name
    return base64.urlsafe_b64encode(data).decode().rstrip("=")


def read_token(token: str, prefix: str) -> str:
    """Returns the last name of the previous page.

    Raises:
        InvalidRequest: The token is not from `write_token` with this prefix.
    """
    try:
        if len(token) > _TOKEN_CHARS_MAX:
            raise ValueError("too long")
        data = base64.b64decode(token + "=" * (-len(token) % 4), altchars=b"-_", validate=True)
        name = data[1 + _TOKEN_CHECK_BYTES :]
        if data[: 1 + _TOKEN_CHECK_BYTES] != _TOKEN_VERSION + _token_check(name, prefix):
            raise ValueError("invalid checksum")
        return name.decode()
    except ValueError, binascii.Error:
        raise InvalidRequest(
            "page_token must be the next_page_token of a List with the same prefix and filters",
            field="page_token",
        ) from None


def _token_check(name: bytes, prefix: str) -> bytes:
    bound = len(name).to_bytes(4, "big") + name + prefix.encode()
    return blake2b(bound, digest_size=_TOKEN_CHECK_BYTES, person=b"namestore-page").digest()
