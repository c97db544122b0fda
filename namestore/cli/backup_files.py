"""The whole registry as JSON lines, which `export --format jsonl` writes and `import` restores.

Names, policies and held-back names have readable fields. `import` restores only `state`, the stored
form. The last line contains the revision, so that a truncated file is detected.

Invariant: a line with edited fields is refused, because its `state` is unchanged.
"""

from __future__ import annotations

import base64
import json
from collections.abc import Iterable, Iterator
from datetime import datetime
from typing import Any, BinaryIO, Final

from namestore import needs_server  # noqa: F401
from namestore.cli.options import DamagedFile, Session
from namestore.cli.output import DONE, fields_of, json_line
from namestore.client.values import record_from, time_from_ms
from namestore.core import keys
from namestore.core.backup import CHUNK_ROWS_MAX, Row, encode_chunk, read_chunk
from namestore.core.values import (
    StateMeta,
    decode_held_back,
    decode_meta,
    decode_namespace,
    decode_policy,
    decode_record,
    encode_meta,
)
from namestore.errors import InvalidRequest, InvariantViolation, StaleFence
from namestore.rpc.responses import name_record
from namestore.terminal import Progress, tell

_CHUNK_BYTES_MAX: Final = 256 * 1024
# Timeout of one chunk; long enough for an election.
_RESTORE_SECONDS: Final = 60.0

Json = dict[str, Any]


def lines_of(chunks: Iterable[bytes]) -> Iterator[Json]:
    """Yields the JSON objects of a backup. The last one has the key `registry`.

    Raises:
        InvalidRequest: A chunk cannot be read.
    """
    for chunk in chunks:
        rows, meta, is_last = read_chunk(chunk)
        yield from map(_row_json, rows)
        if is_last:
            yield _meta_json(meta)


def chunks_of(stream: BinaryIO, meta: StateMeta) -> Iterator[tuple[int, bytes]]:
    """Yields the chunks of a file, each with the number of its last line.

    Args:
        stream: The file.
        meta: Metadata of the state, from the file's last line.

    Raises:
        DamagedFile: The file was changed or cut off.
    """
    rows: list[Row] = []
    size_bytes = number = 0
    stream.seek(0)
    for number, line in enumerate(stream, 1):
        found = _read(line, number)
        if isinstance(found, StateMeta):
            if stream.readline().strip():
                raise DamagedFile(f"line {number:,} should be the last one of the export.")
            yield number, encode_chunk(rows, found, is_last=True)
            return
        rows.append(found)
        size_bytes += sum(map(len, found))
        if len(rows) == CHUNK_ROWS_MAX or size_bytes > _CHUNK_BYTES_MAX:
            yield number, encode_chunk(rows, meta)
            rows, size_bytes = [], 0
    raise DamagedFile(
        f"the export ends after line {number:,} and is not complete. To register its names "
        "anyway, add --anew."
    )


def _read(line: bytes, number: int) -> Row | StateMeta:
    try:
        values = json.loads(line)
        state = base64.b64decode(values["state"], validate=True)
        found = decode_meta(state) if "registry" in values else (_key_of(values), state)
        same = _meta_json(found) if isinstance(found, StateMeta) else _row_json(found)
    except (ValueError, KeyError, TypeError, InvariantViolation, InvalidRequest) as error:
        raise DamagedFile(f"line {number:,} is not from an export: {error}.") from error
    shown = json_line(same)
    if shown != line.decode().rstrip() and not _fits(values, json.loads(shown)):
        raise DamagedFile(
            f"line {number:,} was changed after it was exported. To register its names "
            "anyway, add --anew."
        )
    return found


def _fits(written: object, shown: object) -> bool:
    """Whether a line shows its state. Earlier releases may have written fewer fields."""
    if isinstance(written, dict) and isinstance(shown, dict):
        return all(key in shown and _fits(value, shown[key]) for key, value in written.items())
    return written == shown


def _key_of(values: Json) -> bytes:
    if "name" in values:
        return keys.name_key(values["name"])
    if "namespace" in values:
        return keys.namespace_key(values["namespace"])
    if "held_back" in values:
        return keys.held_back_key(values["held_back"])
    return base64.b64decode(values["key"], validate=True)


def _row_json(row: Row) -> Json:
    key, value = row
    kind, rest = key[:1], key[1:]
    state = {"state": value}
    if kind == keys.NAME_PREFIX:
        return fields_of(record_from(name_record(decode_record(value)))) | state
    if kind == keys.NAMESPACE_PREFIX:
        space = decode_namespace(value)
        return {
            "namespace": rest.decode(),
            "policy_version": space.version,
            "policy": decode_policy(space.policy) if space.version else None,
            **state,
        }
    if kind == keys.HELD_BACK_PREFIX:
        left = decode_held_back(value)
        return {
            "held_back": rest.decode(),
            "owner": left.owner,
            "until": _time(left.until_ms),
            "renamed_to": left.redirect or None,
            **state,
        }
    return {"key": key, **state}


def _meta_json(meta: StateMeta) -> Json:
    registry = {
        "revision": meta.revision,
        "names": meta.name_count,
        "time": _time(meta.time_ms),
    }
    return {"registry": registry, "state": encode_meta(meta)}


def _time(time_ms: int) -> datetime | None:
    return time_from_ms(time_ms) if time_ms else None


# -- restoring ----------------------------------------------------------------


def restore(session: Session, stream: BinaryIO, *, dry_run: bool) -> int:
    """Restores an export into an empty registry, after checking the whole file."""
    meta, lines = StateMeta(), 0
    for lines, chunk in chunks_of(stream, meta):  # noqa: B007  # `lines` is used below
        _, meta, _ = read_chunk(chunk)
    names, revision = meta.name_count, meta.revision
    tell(f"reading an export of a whole registry: {names:,} names at revision {revision}")
    if not dry_run:
        progress = Progress()
        with session.store(timeout=_RESTORE_SECONDS) as store:
            for line, chunk in chunks_of(stream, meta):
                try:
                    store.restore(chunk)
                except StaleFence:
                    tell("to add the names of the export to this registry, use --anew")
                    raise
                progress.say(f"{line / lines:.0%}")
    word = "would restore" if dry_run else "restored"
    session.result(
        f"{word} {names:,} names at revision {revision}",
        {"summary": {"dry_run": dry_run, "restored": names, "revision": revision}},
    )
    return DONE
