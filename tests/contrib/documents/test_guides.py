"""The code in the guide for MongoDB runs, and prints what its comments say."""

import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from namestore.localcluster import LocalCluster
from tests.support.mongodb import ReplicaSet
from tests.support.programs import run_python

pytestmark = pytest.mark.cluster

GUIDES = Path(__file__).parents[3] / "docs/guides"


@pytest.fixture
def endpoints(tmp_path: Path) -> Iterator[str]:
    with LocalCluster.create(tmp_path, nodes=1, base_port=0) as cluster:
        cluster.bring_up()
        yield cluster.endpoints


def follow(text: str, endpoints: str, mongodb_url: str) -> None:
    """Changes only the addresses, and the timeout for busy machines."""
    code = "\n".join(re.findall(r"```python\n(.*?)```", text, re.DOTALL))
    code = re.sub(r'"127\.0\.0\.1:.*"', f'"{endpoints}", timeout=60', code)
    code = code.replace("mongodb://127.0.0.1:27017", mongodb_url)
    ran = run_python(code)
    assert ran.stdout.splitlines() == re.findall(r"print\(.*\)  # (.*)", code), ran.stderr
    assert (ran.returncode, ran.stderr) == (0, "")


@pytest.mark.full
def test_the_guide_for_mongodb_can_be_followed(mongodb: ReplicaSet, endpoints: str) -> None:
    pytest.importorskip("beanie")
    pytest.importorskip("mongoengine")
    options = (GUIDES / "life-of-an-account.md").read_text().partition("## With documents")[2]
    follow((GUIDES / "mongodb.md").read_text() + options, endpoints, mongodb.url)
