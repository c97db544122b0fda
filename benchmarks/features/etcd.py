"""etcd as the peer: through grpcio for clients and rows, and through its tools for commands.

A name is a key, and its owner the value. etcd has no policy, history or erasure.
"""

import builtins
import csv
import json
import re
import subprocess
import threading
import time
from base64 import b64decode
from collections.abc import Callable, Iterator, Sequence
from itertools import zip_longest
from pathlib import Path
from typing import Any

import grpc

from benchmarks.features.interface import PAYLOAD, RESERVATION_SECONDS, Interface
from benchmarks.features.rows import Rows, changed_names
from benchmarks.names import NAMESPACE, POST_NAMESPACE
from benchmarks.processes import BenchmarkError, as_user, run
from benchmarks.systems.etcd import EtcdApi, pb, program
from namestore import slugify
from namestore.api.limits import BATCH_REQUESTS_MAX, PAGE_SIZE_MAX
from namestore.client.batches import batches

_PREFIX, _END = f"{NAMESPACE}:".encode(), f"{NAMESPACE};".encode()
_OWNER = re.compile(r"^account-\w+", re.MULTILINE)
# The values of a name of a row: while a write adds it, afterwards, and while a write removes it.
_PENDING, _SETTLED, _LEAVING = "pending", "settled", "leaving"


def _is_free(name: str) -> Any:
    return pb.Compare(key=name.encode(), target=pb.Compare.CREATE, create_revision=0)


def _is_held(name: str, owner: str) -> Any:
    return pb.Compare(key=name.encode(), target=pb.Compare.VALUE, value=owner.encode())


def _put(name: str, owner: str, lease: int = 0) -> Any:
    put = pb.PutRequest(key=name.encode(), value=owner.encode(), lease=lease)
    return pb.RequestOp(request_put=put)


def _delete(name: str) -> Any:
    return pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=name.encode()))


class EtcdCalls(Interface):
    def __init__(self, leader: str) -> None:
        self._channel = grpc.insecure_channel(leader, [("grpc.max_receive_message_length", -1)])
        self._api = EtcdApi(self._channel)
        self.check(f"{NAMESPACE}:connects")

    def _if(self, conditions: Sequence[Any], *changes: Any) -> bool:
        return bool(self._api.txn(pb.TxnRequest(compare=conditions, success=changes)).succeeded)

    def _values(self, names: Sequence[str]) -> Sequence[Any]:
        """Returns the keys and values that a transaction finds for each name."""
        reads = [pb.RequestOp(request_range=pb.RangeRequest(key=name.encode())) for name in names]
        answer = self._api.txn(pb.TxnRequest(success=reads))
        return [response.response_range.kvs for response in answer.responses]

    def register(self, name: str, owner: str) -> bool:
        return self._if([_is_free(name)], _put(name, owner))

    def lookup(self, name: str) -> object:
        return self._api.range(pb.RangeRequest(key=name.encode())).kvs[0].value.decode()

    def check(self, name: str) -> bool:
        return not self._api.range(pb.RangeRequest(key=name.encode())).kvs

    def update(self, name: str, owner: str) -> bool:
        return self._if([_is_held(name, owner)], _put(f"payload:{name}", PAYLOAD.decode()))

    def rename(self, name: str, to_name: str, owner: str) -> bool:
        conditions = _is_held(name, owner), _is_free(to_name)
        return self._if(conditions, _delete(name), _put(to_name, owner))

    def release(self, name: str, owner: str) -> bool:
        return self._if([_is_held(name, owner)], _delete(name))

    def reserve(self, name: str, owner: str) -> bool:
        lease = self._api.lease_grant(pb.LeaseGrantRequest(ttl=RESERVATION_SECONDS))
        return self._if([_is_free(name)], _put(name, owner, lease.id))

    def confirm(self, name: str, owner: str) -> bool:
        return self._if([_is_held(name, owner)], _put(name, owner))

    def register_all(self, names: Sequence[str], owner: str) -> bool:
        return self.register_many([(name, owner) for name in names]) > 0

    def register_first(self, names: Sequence[str], owner: str) -> bool:
        return next(name for name in names if self.register(name, owner)) == names[-1]

    def register_slug(self, title: str, owner: str) -> bool:
        return self.register(f"{POST_NAMESPACE}:{slugify(title)}", owner)

    def sign_up(self, name: str, owner: str) -> bool:
        return self.register(name, owner) and self.confirm(name, owner)

    def register_many(self, pairs: Sequence[Sequence[str]]) -> int:
        puts = (_put(name, owner) for name, owner in pairs)
        return len(pairs) if self._if([_is_free(name) for name, _ in pairs], *puts) else 0

    def check_many(self, names: Sequence[str]) -> int:
        return sum(not found for found in self._values(names))

    def lookup_many(self, names: Sequence[str]) -> object:
        return [found[0].value.decode() for found in self._values(names)]

    def list(self, count: int) -> object:
        """Reads pages of the size that namestore uses."""
        del count
        owners, start = [], _PREFIX
        while True:
            page = self._api.range(pb.RangeRequest(key=start, range_end=_END, limit=PAGE_SIZE_MAX))
            owners += [each.value.decode() for each in page.kvs]
            if not page.more:
                return owners
            start = page.kvs[-1].key + b"\0"

    def export(self, count: int) -> object:
        del count
        answer = self._api.range(pb.RangeRequest(key=_PREFIX, range_end=_END))
        return [each.value.decode() for each in answer.kvs]

    def watch(self, count: int) -> object:
        has_ended = threading.Event()

        def requests() -> Iterator[Any]:
            wanted = pb.WatchCreateRequest(key=_PREFIX, range_end=_END, start_revision=1)
            yield pb.WatchRequest(create_request=wanted)
            has_ended.wait()

        owners: builtins.list[str] = []
        feed = self._api.watch(requests())
        while len(owners) < count:
            owners += [event.kv.value.decode() for event in next(feed).events]
        has_ended.set()
        feed.cancel()
        return owners

    def claim(self, removed: Sequence[str], added: Sequence[str]) -> bool:
        """Takes the names that the write of a row adds, and marks those that it removes."""
        conditions = [*map(_is_free, added), *(_is_held(name, _SETTLED) for name in removed)]
        taking = [_put(name, _PENDING) for name in added]
        return self._if(conditions, *taking, *(_put(name, _LEAVING) for name in removed))

    def settle(self, removed: Sequence[str], added: Sequence[str]) -> bool:
        """Confirms the added names of a claim, and frees the removed names."""
        conditions = [_is_held(name, _PENDING) for name in added]
        conditions += [_is_held(name, _LEAVING) for name in removed]
        confirming = [_put(name, _SETTLED) for name in added]
        return self._if(conditions, *confirming, *map(_delete, removed))

    def values_in(self, namespace: str) -> dict[str, str]:
        """Returns the value of each name in a namespace, by its local part."""
        start, end = f"{namespace}:".encode(), f"{namespace};".encode()
        found = self._api.range(pb.RangeRequest(key=start, range_end=end)).kvs
        return {each.key.removeprefix(start).decode(): each.value.decode() for each in found}

    def close(self) -> None:
        self._channel.close()


class RowsWithEtcd(Interface):
    """The peer of rows: the same write, with a transaction in etcd before it and one after it.

    A write of many rows needs these transactions for each batch of names.

    Args:
        rows: A table without namestore.
        leader: The address of etcd's leader.
    """

    def __init__(self, rows: Rows, leader: str) -> None:
        self._rows, self._etcd = rows, EtcdCalls(leader)

    def offers(self, feature: str) -> bool:
        return self._rows.offers(feature)

    def call(self, feature: str, calls: Sequence[Sequence[Any]]) -> tuple[float, Sequence[object]]:
        self._rows.prepare(feature, calls)
        seconds, answers = 0.0, []
        for arguments in calls:
            removed, added = map(self._keys, changed_names(feature, arguments))
            seconds += self._transact(self._etcd.claim, removed, added)
            write_seconds, (answer,) = self._rows.write(feature, [arguments])
            seconds += write_seconds + self._transact(self._etcd.settle, removed, added)
            answers.append(answer)
        self._rows.verify(feature, calls)
        if self._etcd.values_in(self._rows.label) != dict.fromkeys(self._rows.written, _SETTLED):
            raise BenchmarkError(f"etcd lacks names of {self._rows.label}, or has others")
        return seconds, answers

    def _keys(self, names: Sequence[str]) -> Sequence[str]:
        return [f"{self._rows.label}:{name}" for name in names]

    def _transact(
        self,
        transaction: Callable[[Sequence[str], Sequence[str]], bool],
        removed: Sequence[str],
        added: Sequence[str],
    ) -> float:
        """Returns the seconds that it takes."""
        # A rename takes two of the operations that a transaction can have.
        size = BATCH_REQUESTS_MAX // 2 if removed and added else BATCH_REQUESTS_MAX
        began = time.perf_counter()
        for old, new in zip_longest(batches(removed, size), batches(added, size), fillvalue=()):
            if not transaction(old, new):
                raise BenchmarkError(f"etcd has refused {[*old, *new]!r:.200}")
        return time.perf_counter() - began

    def close(self) -> None:
        self._etcd.close()


class EtcdCommands(Interface):
    """`etcdctl` and `etcdutl`. They have no import, so `EtcdCalls` loads the file."""

    starts_processes = True

    def __init__(self, leader: str, folder: Path) -> None:
        self._etcdctl = program("etcdctl"), "--endpoints", leader, "--command-timeout", "600s"
        self._calls = EtcdCalls(leader)
        self._folder, self._snapshot = folder, str(folder / "etcd.snapshot")
        self._count = 0

    def _run(self, *words: str) -> str:
        return run([*self._etcdctl, *words])

    def _if(self, conditions: Sequence[str], *changes: str) -> bool:
        text = "".join(f"{line}\n" for line in (*conditions, "", *changes, "", ""))
        return run([*self._etcdctl, "txn"], text_in=text).startswith("SUCCESS")

    def register(self, name: str, owner: str) -> bool:
        return self.register_all([name], owner)

    def lookup(self, name: str) -> str:
        return self._run("get", name, "--print-value-only").strip()

    def check(self, name: str) -> bool:
        return not self.lookup(name)

    def update(self, name: str, owner: str) -> bool:
        return self._if([f'value("{name}") = "{owner}"'], f"put payload:{name} dark")

    def rename(self, name: str, to_name: str, owner: str) -> bool:
        conditions = f'value("{name}") = "{owner}"', f'create("{to_name}") = "0"'
        return self._if(conditions, f"del {name}", f"put {to_name} {owner}")

    def release(self, name: str, owner: str) -> bool:
        return self._if([f'value("{name}") = "{owner}"'], f"del {name}")

    def register_all(self, names: Sequence[str], owner: str) -> bool:
        conditions = [f'create("{name}") = "0"' for name in names]
        return self._if(conditions, *(f"put {name} {owner}" for name in names))

    def import_file(self, file: Path) -> int:
        with file.open(encoding="utf-8", newline="") as text:
            _, *rows = csv.reader(text)
        self._count = sum(map(self._calls.register_many, batches(rows)))
        return self._count

    def list(self, count: int) -> object:
        del count
        return (
            found[0] for found in _OWNER.finditer(self._run("get", "--prefix", f"{NAMESPACE}:"))
        )

    def export(self, count: int) -> object:
        del count
        return _values_in(self._run("get", "--prefix", "", "--write-out", "json"))

    def watch(self, count: int) -> object:
        command = [*as_user(None), *self._etcdctl, "watch", "--prefix", f"{NAMESPACE}:", "--rev=1"]
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
            assert process.stdout is not None
            lines = [process.stdout.readline() for _ in range(3 * count)]  # PUT, key and value
            process.kill()
        return (line.strip() for line in lines[2::3])

    def backup_create(self, _: Path) -> int:
        self._run("snapshot", "save", self._snapshot)
        return self._count  # a snapshot is a copy of a file, and only the exit code checks it

    def backup_restore(self, _: Path) -> int:
        target = str(self._folder / "etcd-restored")
        run([program("etcdutl"), "snapshot", "restore", self._snapshot, "--data-dir", target])
        return self._count

    def close(self) -> None:
        self._calls.close()


def _values_in(output: str) -> Iterator[str]:
    for each in json.loads(output)["kvs"]:
        yield b64decode(each["value"]).decode()
