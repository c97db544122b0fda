"""Computes the copies with which a document proves to the validator that the protocol wrote it.

A page that leaves out a user's address often shows all other fields, and so the address's copy.
That copy must not reveal the address, and must not confirm a guess either. So the copy of a string
is a list with a *keyed hash*: [the id of the secret, a salt, the hash].

- The hash depends on the collection's *secret*, which is in no document.
- It also depends on the random *salt*. Without that, a visitor could put the guess into a field of
  their own document, and compare the two copies.

A dump can be loaded into a collection that is protected with another secret. Its copies are
*foreign* there, as their id shows. The validator cannot check them. It accepts them until they are
renewed, because `mongorestore` would skip the refused documents, and exit with 0.

Format 1 has *bare hashes* instead: numbers that anyone can compute. Its validator accepts nothing
else, so a writer uses them until `protect` has converted the collection.

Any other value, such as an ObjectId, is its own copy. copies.ts is the same in JavaScript.
"""

import hashlib
import secrets
import struct
from collections.abc import Collection
from uuid import UUID

from bson import Int64
from bson.raw_bson import RawBSONDocument

from namestore.contrib.documents._store import Document

# The field of a document that has the copies of its `_id`, names, scopes and stamp.
COPY = "namestore_copy"
# The member of the copy that drivers do not write back as it is stored.
SEAL = "namestore_seal"
# {"symbol": ""}, with a value of BSON's type symbol. PyMongo reads that type, but cannot write it.
SEAL_VALUE = RawBSONDocument(b"\x12\0\0\0\x0esymbol\0\x01\0\0\0\0\0")

# A secret begins with its id, which is public. 32 further hexadecimal digits follow.
_ID_DIGITS = 8
# What MongoDB hashes besides the values: a seed, and its numbers for types and for a list's end.
_SEED, _STRING, _LIST, _END = (struct.pack("<i", each) for each in (0, 15, 25, 0))


def first_secret(collection_uuid: UUID) -> str:
    """Returns the secret of a collection whose validator has none.

    The UUID is random, and in no document. Deriving the secret from it lets all processes agree
    without a write, also while several of them call `protect`.
    """
    return hashlib.sha256(f"secret/{collection_uuid.hex}".encode()).hexdigest()[: _ID_DIGITS + 32]


def copy_of(value: object, secret: str | None) -> object:
    """Returns what `COPY` has for a value. Without a secret, a string gets a bare hash."""
    if not isinstance(value, str):
        return value
    if secret is None:
        return _hash_of(_STRING + _encoded(value))
    salt = secrets.token_hex(8)
    items = (
        _STRING + b"%d\0" % position + _encoded(item)
        for position, item in enumerate((secret, salt, value))
    )
    return [secret[:_ID_DIGITS], salt, _hash_of(_LIST + b"".join(items) + _END)]


def _encoded(value: str) -> bytes:
    text = value.encode() + b"\0"
    return struct.pack("<i", len(text)) + text


def _hash_of(typed_value: bytes) -> Int64:
    """MongoDB's `$toHashedIndexKey`, which a validator can compute."""
    digest = hashlib.md5(_SEED + typed_value, usedforsecurity=False).digest()
    return Int64(int.from_bytes(digest[:8], "little", signed=True))


# -- the same in MongoDB's expressions ------------------------------------------------------------


def expected_copy(path: str, secret: str) -> Document:
    """Returns the expression for the copy that a field must have.

    That depends on the stored copy. A keyed hash must be right for its own salt, a foreign copy can
    stay as it is, and any other copy of a string must be the bare hash.

    Test any further operator in a validator: `$toString` and `$split` crash MongoDB 8.3.7 there.
    """
    value, stored = f"${path}", f"${COPY}.{path}"
    keyed = _keyed_copy(value, secret, salt={"$arrayElemAt": [stored, 1]})
    keyed_or_foreign = {"$cond": [_is_foreign(stored, secret), stored, keyed]}
    return {"$cond": [{"$isArray": stored}, keyed_or_foreign, _bare_copy(value)]}


def copying_update(paths: Collection[str], secret: str | None) -> list[Document]:
    """Returns the pipeline with which MongoDB itself writes the copies of these fields."""
    random_number = {"$toHashedIndexKey": {"$multiply": [{"$rand": {}}, 1e15]}}
    copies: dict[str, object] = {f"{COPY}.{SEAL}": {"$literal": SEAL_VALUE}}
    for path in paths:
        value = f"${path}"
        if secret is None:
            copies[f"{COPY}.{path}"] = _bare_copy(value)
        else:
            keyed = _keyed_copy(value, secret, salt="$$salt")
            salted = {"$let": {"vars": {"salt": random_number}, "in": keyed}}
            copies[f"{COPY}.{path}"] = {"$cond": [_has_text(value), salted, value]}
    return [{"$set": copies}]


def has_outdated_copy(paths: Collection[str], secret: str) -> Document:
    """Returns a query for the documents that may have a bare hash or a foreign copy.

    `paths` are the fields that need a copy. `COPY` can have further members: those of a title, or
    of a field that once had names.
    """
    conditions: list[Document] = []
    for path in paths:
        stored = f"${COPY}.{path}"
        is_bare = {"$and": [_has_type(stored, "long"), {"$ne": [stored, f"${path}"]}]}
        is_foreign = _is_foreign(stored, secret)
        conditions.append({"$cond": [{"$isArray": stored}, is_foreign, is_bare]})
    needed = [SEAL, *(path.partition(".")[0] for path in paths)]
    is_further = {"$not": {"$in": ["$$this.k", {"$literal": needed}]}}
    is_further_hash = {"$and": [is_further, _has_type("$$this.v", "long", "object")]}
    members = {"$objectToArray": {"$cond": [_has_type(f"${COPY}", "object"), f"${COPY}", {}]}}
    conditions.append({"$anyElementTrue": {"$map": {"input": members, "in": is_further_hash}}})
    return {"$expr": {"$or": conditions}}


def _bare_copy(value: str) -> Document:
    return {"$cond": [_has_text(value), {"$toHashedIndexKey": value}, value]}


def _keyed_copy(value: str, secret: str, salt: object) -> list[object]:
    return [secret[:_ID_DIGITS], salt, {"$toHashedIndexKey": [secret, salt, value]}]


def _is_foreign(stored: str, secret: str) -> Document:
    """MongoDB raises an error unless the stored copy is a list."""
    return {"$ne": [{"$arrayElemAt": [stored, 0]}, secret[:_ID_DIGITS]]}


def _has_text(value: str) -> Document:
    """In a document from before namestore, a list or an object can have names, too."""
    return _has_type(value, "string", "array", "object")


def _has_type(value: str, *types: str) -> Document:
    return {"$in": [{"$type": value}, list(types)]}
