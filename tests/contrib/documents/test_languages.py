"""Python and JavaScript agree on owners, on the rules of protection, and on a sweep's results."""

import shutil
from collections.abc import Sequence
from pathlib import Path
from typing import Any
from uuid import uuid4

import pytest
from bson import Binary, Int64, ObjectId

from namestore import NameStore
from namestore.client.values.databases import Comparison
from namestore.contrib.documents import UniqueNames
from namestore.contrib.mongodb import MongoStore
from namestore.errors import ConfigError
from namestore.localcluster import LocalCluster
from tests.contrib.documents.scenarios import Programs, Tenant, world
from tests.contrib.documents.stores import MongoDocuments
from tests.support.javascript import project_with, url_of
from tests.support.mongodb import ReplicaSet
from tests.support.programs import run_program
from tests.support.served_node import PATIENCE_SECONDS, served_node

pytestmark = [pytest.mark.full, pytest.mark.cluster]


def test_each_language_sweeps_the_claims_of_the_other_for_each_type_of_key(
    both_languages: Programs, mongodb: ReplicaSet, one_node: LocalCluster
) -> None:
    """A sweep that misses the document would roll the written names back."""
    ids = (ObjectId(), "int:17", "a/b%2F😀", 17, -3.0, Int64(2**63 - 1), b"\0\xff")
    with world(MongoDocuments(mongodb), one_node, both_languages) as here:
        for language in both_languages:
            writer, sweeper = here.worker(language), here.worker(here.other_than(language))
            tenant = Tenant(here)
            for number, value in enumerate((*ids, Binary.from_uuid(uuid4()))):
                key, name = tenant.new_key() | {"_id": value}, tenant.names(f"first{number}")
                job = tenant.start(writer, "create", key, name)
                job.go_to("settle")
                assert tenant.call(sweeper, "sweep")
                record = here.registry.lookup(f"user:{name['username']}")
                assert record is not None, value
                assert not record.pending
                # Only the same owner can give the name up.
                assert tenant.call(sweeper, "delete", key)
                assert here.registry.lookup(record.name) is None, value


def test_each_language_repeats_and_undoes_the_protection_of_the_other(
    both_languages: Programs, mongodb: ReplicaSet, one_node: LocalCluster
) -> None:
    documents = MongoDocuments(mongodb)
    by_python = documents.collection.options()["validator"]
    with world(documents, one_node, both_languages) as here:
        for language, call, validator in (
            ("javascript", "protect", by_python),
            ("javascript", "unprotect", None),
            ("javascript", "protect", by_python),
            ("python", "unprotect", None),
        ):
            assert Tenant(here).call(here.worker(language), call)
            assert documents.collection.options().get("validator") == validator


class Sweeps:
    """The sweeps of both languages on one collection, with a new registry."""

    def __init__(self, names: NameStore, raw: Any, javascript: Sequence[object]) -> None:
        self._names, self._javascript = names, javascript
        self.users = UniqueNames(names, MongoStore(raw), database="eu", fields={"username": "user"})
        # A comparison without a row to repair must not make another registry's result count.
        nothing = Comparison("user", revision=0, rows=0, matching=0)
        names.databases.report("eu", self.users.identity(), compared=[nothing])

    def run(self, language: str) -> tuple[str, str]:
        """Sweeps. Returns how that has ended, and whether it has compared all documents."""
        before = self._names.databases.get("eu").namespaces
        ending = self._in_python() if language == "python" else self._in_javascript()
        has_compared = self._names.databases.get("eu").namespaces != before
        return ending, "compared" if has_compared else "not compared"

    def _in_python(self) -> str:
        try:
            self.users.sweep()
        except ConfigError:
            return "ConfigError"
        return "passes"

    def _in_javascript(self) -> str:
        ran = run_program("node", *self._javascript)
        assert ran.returncode == 0, ran.stderr
        return ran.stdout.strip()


def test_neither_language_repeats_the_check_of_the_other_but_each_registry_gets_one(
    mongodb: ReplicaSet, tmp_path: Path
) -> None:
    program = shutil.copy(Path(__file__).with_name("sweep.mjs"), project_with(tmp_path, "mongodb"))
    raw = mongodb.new_collection()
    raw.insert_one({"_id": "a key", "username": "judy"})
    for first, second in (("python", "javascript"), ("javascript", "python")):
        with (
            served_node(tmp_path / first) as node,
            NameStore(node.endpoint, timeout=PATIENCE_SECONDS) as names,
        ):
            sweeps = Sweeps(names, raw, [program, node.http, url_of(mongodb, raw), raw.name])
            assert sweeps.run(first) == ("ConfigError", "compared")
            assert sweeps.run(second) == ("ConfigError", "not compared")
            assert not list(names.list())
            sweeps.users.reconcile(fix=True)
            assert sweeps.run(first) == ("passes", "compared")
            assert sweeps.run(second) == ("passes", "not compared")
