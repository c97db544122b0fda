"""`namestore-cli`, with its usual output."""

import re
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

from benchmarks.features.interface import PAYLOAD, RESERVATION_SECONDS, Interface
from benchmarks.names import NAMESPACE, POST_NAMESPACE
from benchmarks.processes import BenchmarkError, run

CLI = sys.executable, "-m", "namestore", "cli"
# A namespace in which one owner has all names, and that gets its policy afterwards.
_LATE, _LATE_OWNER = "late", "one-owner"
_OWNER = re.compile(r'owner(?:=|":")(account-\w+)')


def owners_in(output: str) -> Iterator[str]:
    return (found[1] for found in _OWNER.finditer(output))


def _number(pattern: str, output: str) -> int:
    """Returns the number that a command has printed in the place of N."""
    if not (found := re.search(pattern.replace("N", "([0-9,]+)"), output)):
        raise BenchmarkError(f"expected {pattern!r} in: {output}")
    return int(found[1].replace(",", ""))


class Commands(Interface):
    """A command that is refused has an exit code other than 0, which ends the benchmark."""

    starts_processes = True

    def __init__(self, endpoints: str, folder: Path) -> None:
        self._cli = *CLI, "--endpoints", endpoints, "--timeout", "600"
        self._folder = folder
        self._backup = (folder / "backup").as_uri()

    def _run(self, *words: object) -> str:
        return run([*self._cli, *map(str, words)])

    def call(self, feature: str, calls: Sequence[Sequence[Any]]) -> tuple[float, Sequence[object]]:
        if feature == "namespace_set":
            self._import_without_policy(*calls[0])
        return super().call(feature, calls)

    def _import_without_policy(self, file: Path) -> None:
        rows = file.read_text().splitlines()[1:]
        names = (row.partition(",")[0].replace(NAMESPACE, _LATE, 1).lower() for row in rows)
        (self._folder / "late.txt").write_text("".join(f"{name}\n" for name in names))
        self._run("import", self._folder / "late.txt", "--owner", _LATE_OWNER)

    def register(self, name: str, owner: str) -> bool:
        return owner in self._run("register", name, "--owner", owner)

    def lookup(self, name: str) -> str:
        return next(owners_in(self._run("lookup", name)))

    def check(self, name: str) -> bool:
        return "free" in self._run("check", name)

    def suggest(self, name: str) -> int:
        return self._run("suggest", name).count("\n")

    def update(self, name: str, owner: str) -> bool:
        return "updated" in self._run(
            "update", name, "--owner", owner, "--payload", PAYLOAD.decode()
        )

    def rename(self, name: str, to_name: str, owner: str) -> bool:
        return "renamed" in self._run("rename", name, to_name, "--owner", owner)

    def history(self, name: str) -> str:
        return next(owners_in(self._run("history", name)))

    def release(self, name: str, owner: str) -> bool:
        return "released" in self._run("release", name, "--owner", owner)

    def reserve(self, name: str, owner: str) -> bool:
        ttl = f"{RESERVATION_SECONDS}s"
        return "until" in self._run("register", name, "--owner", owner, "--ttl", ttl)

    def confirm(self, name: str, owner: str) -> bool:
        return "confirmed" in self._run("confirm", name, "--owner", owner)

    def register_all(self, names: Sequence[str], owner: str) -> bool:
        return self._run("register", *names, "--owner", owner).count(owner) == len(names)

    def register_first(self, names: Sequence[str], owner: str) -> bool:
        return names[-1][-9:] in self._run("register", "--first", *names, "--owner", owner)

    def register_slug(self, title: str, owner: str) -> bool:
        return owner in self._run("slug", f"{POST_NAMESPACE}:", "--title", title, "--owner", owner)

    def erase(self, owner: str) -> bool:
        return _number("released: N", self._run("erase", "--owner", owner, "--yes")) > 0

    def import_file(self, file: Path) -> int:
        return _number("granted N", self._run("import", file))

    def list(self, count: int) -> object:
        del count
        return owners_in(self._run("list", f"{NAMESPACE}:"))

    def export(self, count: int) -> object:
        del count
        return owners_in(self._run("export"))

    def watch(self, count: int) -> object:
        # The first event is the policy's.
        words = "watch", f"{NAMESPACE}:", "--from-revision", 1, "--count", count + 1
        return owners_in(self._run(*words))

    def reconcile(self, file: Path) -> int:
        return _number("matching N", self._run("reconcile", NAMESPACE, file))

    def backup_create(self, _: Path) -> int:
        return _number("N names", self._run("backup", "create", self._backup))

    def backup_verify(self, _: Path) -> int:
        return _number("N names", self._run("backup", "verify", self._backup))

    def backup_restore(self, _: Path) -> int:
        target = str(self._folder / "restored")
        output = run([*CLI, "--data-dir", target, "backup", "restore", self._backup])
        return _number("N names", output)

    def cluster_verify(self, _: Path) -> bool:
        return not self._run("cluster", "verify")  # it lists the names that differ

    def namespace_set(self, _: Path) -> bool:
        return "username" in self._run("namespace", "set", _LATE, "--preset", "username")

    def erase_all(self, _: Path) -> int:
        return _number("released: N", self._run("erase", "--owner", _LATE_OWNER, "--yes"))
