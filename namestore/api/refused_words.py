"""Names all reserved words that a node refuses, although gRPC cuts a long message.

The node's error also has the positions of those words in the policy that the caller has sent, with
one bit for each word. The client writes the list again from them.
"""

from collections.abc import Collection, Sequence
from typing import Final

from namestore.api.names import shown
from namestore.errors import InvalidRequest

_BEFORE_LIST: Final = " Correct or remove "
_POSITIONS: Final = "word_bits"


def refusal_of_words(reason: str, refused: Collection[str], sent: Sequence[str]) -> InvalidRequest:
    """Returns the error for some of the words in `sent`, which are sorted as in a `Policy`."""
    bits = sum(1 << position for position, word in enumerate(sent) if word in refused)
    metadata = {"field": "policy.reserved", _POSITIONS: f"{bits:x}"}
    return InvalidRequest(_message(f"policy.reserved: {reason}", bits, sent), **metadata)


def complete_message(error: InvalidRequest, sent: Sequence[str]) -> None:
    """Lists all words in an error from `refusal_of_words`. Any other error stays as it is."""
    if bits := error.metadata.get(_POSITIONS):
        reason = error.message.partition(_BEFORE_LIST)[0]
        error.message = _message(reason, int(bits, 16), sent)
        error.args = (error.message,)


def _message(reason: str, bits: int, sent: Sequence[str]) -> str:
    refused = (word for position, word in enumerate(sent) if bits >> position & 1)
    return reason + _BEFORE_LIST + ", ".join(map(shown, refused))
