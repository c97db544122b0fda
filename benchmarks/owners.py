"""What the index of owners costs, and how fast it finds and erases an owner.

    python -m benchmarks.owners [--names 1000000] [--one-owner]

Loads the same names under the username preset into two states, with and without `index_owners`. It
measures processor time. Both run at once, so that other programs on the machine slow them equally.
There is no network and no log.
"""

from __future__ import annotations

import sys
import time
from argparse import ArgumentParser
from collections.abc import Iterator, Sequence
from concurrent.futures import ProcessPoolExecutor
from dataclasses import replace
from functools import partial
from hashlib import md5
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from uuid import UUID

from benchmarks.names import NAMESPACE, POLICY, seen_name
from namestore.core import erasure
from namestore.core.commands import (
    Entry,
    Erase,
    Mode,
    PutNamespace,
    Register,
    encode_command,
    member_ids,
)
from namestore.core.state_machine import apply_entry
from namestore.core.values import encode_policy
from namestore.policy.judge import Judge
from namestore.rpc.requests import Page, read_token
from namestore.server.service import policy_check
from namestore.server.service.read_path import list_page
from namestore.storage.state_store import RocksState

_BATCH = 1000
_LISTS = 20


def _owner(number: int) -> str:
    return str(UUID(bytes=md5(b"%d" % number, usedforsecurity=False).digest()))


def _commands(count: int, *, one_owner: bool) -> Iterator[bytes]:
    book = {NAMESPACE: policy_check.Rules(1, Judge(POLICY), 0, None)}
    for start in range(0, count, _BATCH):
        numbers = range(start, min(start + _BATCH, count))
        command = Register(
            tuple(map(seen_name, numbers)),
            Mode.INDEPENDENT,
            tuple(member_ids(UUID(_owner(-start)).bytes, len(numbers))),
            (_owner(0),) if one_owner else tuple(map(_owner, numbers)),
        )
        checked, refused = policy_check.check(book, command, 1)
        if refused:
            raise ValueError(f"the policy refuses names: {refused}")
        yield encode_command(checked)


def _measure(commands: Sequence[bytes], count: int, index: bool) -> str:
    policy = encode_policy(replace(POLICY, index_owners=index))
    policy_check.compiled(policy)
    with TemporaryDirectory() as directory:
        root, snapshots = Path(directory, "state"), Path(directory, "snapshots")
        RocksState.create(root)
        state = RocksState.open(root, snapshots)
        began, thread_began = time.process_time(), time.thread_time()
        for command in (encode_command(PutNamespace(b"1", NAMESPACE, policy, 0)), *commands):
            entry = Entry(int(time.time() * 1000), [command])
            applied = apply_entry(state, state.meta, state.meta.applied_index + 1, 1, entry)
            state.write(applied.changes, applied.meta)
        apply_us = (time.thread_time() - thread_began) / count * 1e6
        state.close()
        total_us = (time.process_time() - began) / count * 1e6
        size = sum(each.stat().st_size for each in root.rglob("*.sst")) / count
        state = RocksState.open(root, snapshots)  # with empty caches
        lists_ms = [
            _list_ms(state, _owner(each)) for each in range(1, 1 + (_LISTS if index else 1))
        ]
        with state.view() as view:
            began = time.process_time()
            sum(1 for _ in erasure.search(view, Erase((), b"2", "another owner")))
            search_s = time.process_time() - began
        state.close()
    return (
        f"index_owners={index}: {apply_us:.1f} us per name to apply, {total_us:.1f} with RocksDB's "
        f"threads, {size:.0f} bytes of disk per name, "
        f"list {median(lists_ms):.1f} ms (slowest {max(lists_ms):.1f}), "
        f"one search of an erasure {search_s:.2f} s"
    )


def _list_ms(state: RocksState, owner: str) -> float:
    began, after = time.process_time(), ""
    while True:
        with state.view() as view:
            page = list_page(view, page=Page("", after, 1000, owner))
        if not page.next_page_token:
            return (time.process_time() - began) * 1000
        after = read_token(page.next_page_token, f"\0{owner}")


def main() -> None:
    """Prints one line for each state."""
    parser = ArgumentParser(description=__doc__)
    parser.add_argument("--names", type=int, default=1_000_000)
    parser.add_argument("--one-owner", action="store_true", help="instead of a UUID for each name")
    options = parser.parse_args()
    commands = list(_commands(options.names, one_owner=options.one_owner))
    with ProcessPoolExecutor(2) as processes:
        for line in processes.map(partial(_measure, commands, options.names), (False, True)):
            sys.stdout.write(line + "\n")


if __name__ == "__main__":
    main()
