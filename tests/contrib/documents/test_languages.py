"""Python and JavaScript agree on the owners of keys, and on the rules that protect a collection."""

from uuid import uuid4

import pytest
from bson import Binary, Int64, ObjectId

from namestore.localcluster import LocalCluster
from tests.contrib.documents.scenarios import Programs, Tenant, world
from tests.contrib.documents.stores import MongoDocuments
from tests.support.mongodb import ReplicaSet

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
