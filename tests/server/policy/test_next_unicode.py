"""Forms and keys that Python 3.15 would change. If these fail, see `design/unicode-tables.md`."""

from __future__ import annotations

from namestore.policy import PRESETS
from namestore.server.policy.judge import Judge

AYIN = "\N{LATIN LETTER PHARYNGEAL VOICED FRICATIVE}"


def test_a_sigma_beside_an_ayin_keeps_its_form() -> None:
    judge = Judge(PRESETS["slug"])
    assert judge.canonical(f"\u0391\u03a3{AYIN}") == f"\u03b1\u03c3{AYIN}"
    assert judge.canonical(f"{AYIN}\u03a3") == f"{AYIN}\u03c2"


def test_an_ayin_among_capitals_keeps_its_keys() -> None:
    keys = {key for _, key in Judge(PRESETS["username"]).existing(f"A{AYIN}I").keys}
    assert keys == {"A\ua7cel", "a\ua7cei", "a\ua7cel"}
