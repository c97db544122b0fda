"""Builds the site into build/site with Sphinx. Any warning, such as a broken link, is an error."""

import shutil
import sys
from pathlib import Path

from sphinx.cmd.build import build_main

from tools.docs.pages import ROOT, write_sources

SOURCES = ROOT / "build" / "site-sources"
SITE = ROOT / "build" / "site"


def main() -> int:
    """Builds the whole site anew. Returns the exit code."""
    for directory in (SOURCES, SITE):
        shutil.rmtree(directory, ignore_errors=True)
    write_sources(SOURCES)
    places = ("--conf-dir", Path(__file__).parent, "--doctree-dir", SOURCES / ".doctrees")
    code = build_main(["--quiet", "--fail-on-warning", *map(str, (*places, SOURCES, SITE))])
    if code:
        print("the site has errors; correct them in docs/ or in the docstrings", file=sys.stderr)
    else:
        print(f"built the site; open {SITE / 'index.html'}")
    return code


if __name__ == "__main__":
    sys.exit(main())
