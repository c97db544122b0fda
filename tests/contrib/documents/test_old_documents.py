"""A sweep registers no old documents, and fails until a person has done so."""

from unittest.mock import Mock

import pytest

from namestore import PRESETS
from namestore.contrib.documents import DocumentsSkipped
from namestore.errors import ConfigError, RevisionCompacted
from namestore.testing import MemoryStore
from tests.contrib.documents.test_names import Site
from tests.support.mongodb import ReplicaSet

pytestmark = pytest.mark.slow


@pytest.fixture
def site(mongodb: ReplicaSet, namestore: MemoryStore) -> Site:
    return Site(namestore, mongodb.new_collection)


def test_sweeps_fail_until_the_old_documents_are_registered(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    def assert_fails() -> None:
        with pytest.raises(ConfigError, match=r"user:[jJ]udy.*reconcile\(fix=True\)"):
            site.users.sweep()

    site.insert(_id="1", username="judy")
    site.insert(_id="2", username="Judy")
    site.users.create({"_id": "3", "username": "carol"})
    assert_fails()
    with site.around("scan", lambda _: pytest.fail("it reads all documents")):
        assert_fails()
    with monkeypatch.context() as patch:
        changes = Mock(side_effect=RevisionCompacted("too old"))
        patch.setattr(type(site.names.databases), "changes", changes)
        assert_fails()
    assert site.held() == {"user:carol": "3"}

    assert site.names.put_namespace("user", PRESETS["username"])
    site.users.reconcile(fix=True)
    site.users.sweep()
    with site.around("scan", lambda _: pytest.fail("it reads all documents")):
        site.users.sweep()


def test_a_lacking_name_hides_no_damaged_document(site: Site) -> None:
    site.insert(_id="1", username="judy")
    site.insert(_id="2", username=["a", "list"])
    with pytest.raises(DocumentsSkipped):
        site.users.sweep()
    with pytest.raises(ConfigError, match="user:judy"):
        site.users.sweep()
