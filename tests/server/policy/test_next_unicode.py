"""Forms and keys that Python 3.15 would change. If these fail, see `design/unicode-tables.md`."""

import os
import sysconfig
from pathlib import Path

import pytest

from namestore.policy import PRESETS
from namestore.server.policy.judge import Judge
from tests.support.programs import run_program, run_python

AYIN = "\N{LATIN LETTER PHARYNGEAL VOICED FRICATIVE}"
COUNT_CHARACTERS = """
from namestore.api.names import is_name
from namestore.client.slugs import unicode_slugify

names = [f"user:{chr(code)}" for code in range(0x34000)]
print(sum(map(is_name, names)), ascii(unicode_slugify("a\\U000323b0b")))
"""


def test_a_sigma_beside_an_ayin_keeps_its_form() -> None:
    judge = Judge(PRESETS["slug"])
    assert judge.canonical(f"\u0391\u03a3{AYIN}") == f"\u03b1\u03c3{AYIN}"
    assert judge.canonical(f"{AYIN}\u03a3") == f"{AYIN}\u03c2"


def test_an_ayin_among_capitals_keeps_its_keys() -> None:
    keys = {key for _, key in Judge(PRESETS["username"]).existing(f"A{AYIN}I").keys}
    assert keys == {"A\ua7cel", "a\ua7cei", "a\ua7cel"}


@pytest.mark.slow
@pytest.mark.full
def test_python_315_allows_only_the_characters_that_nodes_know() -> None:
    if not (python := os.environ.get("PYTHON315")):
        pytest.skip("PYTHON315 is not set")
    path = os.pathsep.join((str(Path(__file__).parents[3]), sysconfig.get_path("purelib")))
    variables = os.environ | {"PYTHONPATH": path, "PYTHONDONTWRITEBYTECODE": "1"}
    done = run_program(python, "-c", COUNT_CHARACTERS, env=variables)
    assert done.returncode == 0, done.stderr
    assert done.stdout == run_python(COUNT_CHARACTERS).stdout
