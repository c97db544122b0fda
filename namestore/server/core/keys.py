"""The keys of the registry's state, and the interface for reading it.

| key                                       | value                                               |
|-------------------------------------------|-----------------------------------------------------|
| `m`                                       | `StateMeta`, with the format of the state           |
| `n` + canonical name                      | `Record`                                            |
| `o` + request_id + `:` + namespace        | `idempotency.Remembered`                            |
| `t` + time (8 bytes) + index (8)          | the request ids remembered by that log entry        |
| `k` + kind (1) + namespace + `:` + key    | canonical names with this key, separated by NUL     |
| `b` + canonical name                      | `HeldBack`                                          |
| `d` + time (8) + canonical name           | empty; sorts each `HeldBack` by its `due_ms`        |
| `x` + expire time (8) + canonical name    | create_revision (8) of the reservation              |
| `q` + claim id                            | `StoredClaim`                                       |
| `u` + time (8) + claim id                 | the same; sorts claims by their age                 |
| `j` + canonical name                      | `Pending`                                           |
| `w` + (namespace, owner)                  | number of the owner's counted names there (8)       |
| `a` + (owner) + canonical name            | empty; the index of owners                          |
| `g` + (namespace, owner)                  | the owner's held-back names there, separated by NUL |
| `y` + canonical name                      | empty; the index of shared names                    |
| `s` + namespace                           | number of names held there (8)                      |
| `p` + namespace                           | `StoredNamespace`                                   |
| `e` + revision of the first event (8)     | `EventChunk`                                        |
| `h` + canonical name + NUL + revision (8) | `StoredHolding` that ended with that revision       |
| `v` + hash of (name, owner, label)        | `FormerSpellings`                                   |
| `l` + label                               | `StoredDatabase`                                    |
| `r`                                       | `StateMeta` of the backup that was restored here    |

Numbers in keys are big-endian, so that keys sort by number. The Raft layer stores the membership of
the cluster under the key `c`, and its running checksum under `cs`.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from hashlib import blake2b
from typing import NewType, Protocol

from namestore.policy import KeyKind
from namestore.server.core.values import HolderRow, Record, encode

META_KEY = b"m"
RESTORE_KEY = b"r"
NAME_PREFIX = b"n"
OUTCOME_PREFIX = b"o"
OUTCOME_TIME_PREFIX = b"t"
UNIQUE_PREFIX = b"k"
HELD_BACK_PREFIX = b"b"
HELD_BACK_END_PREFIX = b"d"
EXPIRY_PREFIX = b"x"
CLAIM_PREFIX = b"q"
CLAIM_TIME_PREFIX = b"u"
PENDING_PREFIX = b"j"
OWNER_COUNT_PREFIX = b"w"
OWNER_PREFIX = b"a"
OWNER_HELD_BACK_PREFIX = b"g"
SHARED_PREFIX = b"y"
NAME_COUNT_PREFIX = b"s"
NAMESPACE_PREFIX = b"p"
EVENTS_PREFIX = b"e"
HOLDING_PREFIX = b"h"
FORMER_NAME_PREFIX = b"v"
DATABASE_PREFIX = b"l"

# Computed once, because every name under a policy needs them.
_UNIQUE_PREFIXES = tuple(UNIQUE_PREFIX + bytes((kind,)) for kind in range(256))
_GROUP = KeyKind.GROUP.value


class StateReader(Protocol):
    """The state at one moment. Reads may block on the disk."""

    def get_many(self, keys: Sequence[bytes]) -> list[bytes | None]:
        """The value of each key, in order; None for a key without a value."""
        ...

    def scan(self, start: bytes, prefix: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Yields the keys with this prefix and their values, from `start` on, in byte order."""
        ...


def number(value: int) -> bytes:
    """Encodes a number of at least 0 in eight bytes that sort like the numbers."""
    return value.to_bytes(8, "big")


def read_number(data: bytes) -> int:
    """Decodes the bytes of `number`."""
    return int.from_bytes(data, "big")


def time_in(key: bytes) -> int:
    """The log time in the key of an index by time: of outcomes, hold-backs, expiries or claims."""
    return read_number(key[1:9])


def name_after_time(key: bytes) -> str:
    """The name in a `held_back_end_key` or an `expiry_key`."""
    return key[9:].decode()


def namespace_of(name: str) -> str:
    """The namespace of a canonical name: the part before its first colon."""
    return name.partition(":")[0]


def count_by_namespace(names: Sequence[str]) -> dict[str, int]:
    """The number of names in each namespace. There must be at least one name."""
    namespace = namespace_of(names[0])
    prefix = f"{namespace}:"
    # Usually all names share one namespace. If the first and the last name in order have a prefix,
    # all names between them have it, too.
    if min(names).startswith(prefix) and max(names).startswith(prefix):
        return {namespace: len(names)}
    return Counter(map(namespace_of, names))


def name_key(name: str) -> bytes:
    """The key of a name's record."""
    return NAME_PREFIX + name.encode()


def name_keys(names: Iterable[str]) -> list[bytes]:
    """The `name_key` of each name, in order."""
    return [NAME_PREFIX + name.encode() for name in names]


# A request id with the namespace in which it is unique.
ScopedId = NewType("ScopedId", bytes)


def scoped_id(request_id: bytes, name: str) -> ScopedId:
    """Joins a request id with the namespace of `name`, which may also be a namespace or empty."""
    return ScopedId(b"%b:%b" % (request_id, namespace_of(name).encode()))


def outcome_key(request: ScopedId) -> bytes:
    """The key of a remembered outcome."""
    return OUTCOME_PREFIX + request


def outcome_keys(request_ids: Sequence[bytes], names: Sequence[str]) -> list[bytes]:
    """The keys of the outcomes of a batch, which has one request id for each name."""
    if len(count_by_namespace(names)) > 1:
        return [*map(outcome_key, map(scoped_id, request_ids, names))]
    scope = scoped_id(b"", names[0])  # usually one namespace, so compute its suffix only once
    return [OUTCOME_PREFIX + request_id + scope for request_id in request_ids]


def outcome_time_key(time_ms: int, index: int) -> bytes:
    """The key of the request ids that the entry at `index` remembered; sorts by time."""
    return OUTCOME_TIME_PREFIX + number(time_ms) + number(index)


def unique_key(kind: int, namespace: str, key: str) -> bytes:
    """The key of the list of names with this unique key."""
    if kind == _GROUP:
        namespace = ""  # these keys are unique across namespaces
    return _UNIQUE_PREFIXES[kind] + f"{namespace}:{key}".encode()


def held_back_key(name: str) -> bytes:
    """The key of what an ended holding left under its name."""
    return HELD_BACK_PREFIX + name.encode()


def held_back_keys(names: Iterable[str]) -> list[bytes]:
    """The `held_back_key` of each name, in order."""
    return [HELD_BACK_PREFIX + name.encode() for name in names]


def held_back_end_key(due_ms: int, name: str) -> bytes:
    """The key that sorts a hold-back by its end, or a redirect by its next review."""
    return HELD_BACK_END_PREFIX + number(due_ms) + name.encode()


def expiry_key(expire_time_ms: int, name: str) -> bytes:
    """The key that sorts a reservation by its end."""
    return EXPIRY_PREFIX + number(expire_time_ms) + name.encode()


def claim_key(claim_id: str) -> bytes:
    """The key of a claim that is not settled."""
    return CLAIM_PREFIX + claim_id.encode()


def claim_time_key(time_ms: int, claim_id: str) -> bytes:
    """The key that sorts a claim by its age."""
    return CLAIM_TIME_PREFIX + number(time_ms) + claim_id.encode()


def pending_key(name: str) -> bytes:
    """The key of the marks of a pending name."""
    return PENDING_PREFIX + name.encode()


def shared_key(name: str) -> bytes:
    """The key of a name in the index of shared names."""
    return SHARED_PREFIX + name.encode()


def owner_count_key(namespace: str, owner: str) -> bytes:
    """The key of the number of an owner's names in a namespace."""
    return OWNER_COUNT_PREFIX + encode((namespace, owner))


def owner_key(owner: str, name: str) -> bytes:
    """The key that sorts a name by its owner."""
    return OWNER_PREFIX + encode(owner) + name.encode()


def owner_keys(records: Iterable[Record]) -> list[bytes]:
    """The `owner_key` of each record that is in the index of owners."""
    return [
        OWNER_PREFIX + encode(record.owner) + record.name.encode()
        for record in records
        if record.indexed_by_owner
    ]


def owner_held_back_key(namespace: str, owner: str | None) -> bytes:
    """The key of the list of names that are held back for an owner in a namespace."""
    return OWNER_HELD_BACK_PREFIX + encode((namespace, owner))


def name_count_key(namespace: str) -> bytes:
    """The key of the number of names in a namespace."""
    return NAME_COUNT_PREFIX + namespace.encode()


def namespace_key(namespace: str) -> bytes:
    """The key of a namespace's policies."""
    return NAMESPACE_PREFIX + namespace.encode()


def events_key(revision: int) -> bytes:
    """The key of the chunk of events whose first event has this revision."""
    return EVENTS_PREFIX + number(revision)


def holding_key(name: str, end_revision: int) -> bytes:
    """The key of a past holding."""
    return HOLDING_PREFIX + name.encode() + b"\0" + number(end_revision)


def former_name_key(name: str, row: HolderRow) -> bytes:
    """The key which shows that a row has had a name, in any spelling."""
    return FORMER_NAME_PREFIX + _hash((name, row.owner, row.database))


def spelling_key(name: str, row: HolderRow) -> bytes:
    """The key of a row's spelling within its `FormerSpellings`."""
    return _hash((name, row))


def _hash(value: object) -> bytes:
    return blake2b(encode(value), digest_size=20).digest()


def database_key(label: str) -> bytes:
    """The key of the record of a label."""
    return DATABASE_PREFIX + label.encode()
