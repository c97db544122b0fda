"""The calls with grpcurl in the guide for other languages work as they are written."""

import re
import shutil
from pathlib import Path

import pytest

from namestore import NameStore
from tests.support.guides import set_policies_of
from tests.support.programs import run_program
from tests.support.served_node import served_node

GUIDE = Path(__file__).resolve().parents[3] / "docs" / "guides" / "other-languages.md"

pytestmark = [
    pytest.mark.full,
    pytest.mark.skipif(not shutil.which("grpcurl"), reason="needs grpcurl"),
]


def test_the_guide_registers_a_name_and_a_post(tmp_path: Path) -> None:
    sign_up, post = re.findall(r"(?ms)^```sh\n(.*?)^```$", GUIDE.read_text())
    with served_node(tmp_path) as node, NameStore(node.endpoint) as names:
        set_policies_of(GUIDE.name, "--endpoints", node.endpoint)

        def run(script: str) -> str:
            ended = run_program("bash", "-ec", script.replace("127.0.0.1:7101", node.endpoint))
            assert ended.returncode == 0, ended.stderr
            return ended.stdout

        assert '"registered": true' in run(sign_up)
        assert '"refusal": "TAKEN"' in run(sign_up)
        assert names.lookup("user:alice").owner == "account-1"
        assert '"name": "post:hello-world"' in run(post)
        assert '"name": "post:hello-world-2"' in run(post)
