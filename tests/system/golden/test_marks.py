"""Nodes of different releases read each other's marks, with which an erasure finds its owner again.

The two marks below are those of 0.5.0, and never change.
"""

import pytest

from namestore.server.core.commands import Erase
from namestore.server.service.erasure.marks import Marks, Subject, mark_of
from tests.support.registry_driver import RegistryDriver

# The subject and the namespace of a mark, and then its key and its value in the state.
_RELEASED = (
    (
        ("owner", "eu.users.17"),
        "user",
        "6f666f756e643ad7fae39033b051ac61b8177ce2a97143e5ef9e57a2cf1be5bfa5c6022694b04b4eed7c393a",
        "92c4089eeb4b7c13cde81b970700c000a0a0c2",
    ),
    (
        ("scope", "post:17/"),
        "",
        "6f666f756e643a66cdcdbb80b6ec5526619daf262dfd47e925010a2259d32cbfa5c6022694b04b4eed7c393a",
        "92c4082623fb71c305b500970700c000a0a0c2",
    ),
)
# These bytes of a key only tell two attempts apart, and no release reads them.
_ATTEMPT = slice(-13, -1)


@pytest.mark.parametrize(("subject", "namespace", "key", "value"), _RELEASED)
def test_a_released_mark_is_read(subject: Subject, namespace: str, key: str, value: str) -> None:
    registry = RegistryDriver()
    registry.state.write({bytes.fromhex(key): bytes.fromhex(value)})
    marks = Marks("user")
    list(marks.read(registry.view()))
    assert subject in marks


@pytest.mark.parametrize(("subject", "namespace", "key"), [mark[:3] for mark in _RELEASED])
def test_a_new_mark_has_the_released_key(subject: Subject, namespace: str, key: str) -> None:
    registry = RegistryDriver()
    registry.decide(mark_of(subject, Erase((), b"job", "eu.users.17", namespace), 7))
    (request_id,) = registry.remembered()
    written, released = bytearray(b"o" + request_id), bytearray.fromhex(key)
    del written[_ATTEMPT], released[_ATTEMPT]
    assert written == released
