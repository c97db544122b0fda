"""Generates the types of the npm package from the description of the HTTP API.

Run `python -m tools.javascript_types` after a change of the API. A test fails until then.
"""

from __future__ import annotations

import json
import subprocess
from pathlib import Path

from namestore.server.http.openapi import document

PACKAGE = Path(__file__).resolve().parents[1] / "clients" / "javascript"
TYPES = PACKAGE / "src" / "openapi.ts"

_HEADER = "// Generated from /openapi.json by tools/javascript_types.py. Do not edit.\n\n"


def install_tools() -> None:
    """Installs the package's development tools, unless they are up to date."""
    done = PACKAGE / "node_modules" / ".installed"
    wanted = (PACKAGE / "package.json").read_text()
    if not done.exists() or done.read_text() != wanted:
        install = ["npm", "install", "--no-audit", "--no-fund", "--no-package-lock"]
        subprocess.run([*install, "--prefer-offline"], cwd=PACKAGE, check=True)
        done.write_text(wanted)


def generated() -> str:
    """Returns the text of the types. Call `install_tools` first."""
    generator = [PACKAGE / "node_modules" / ".bin" / "openapi-typescript"]
    text = subprocess.check_output(generator, input=json.dumps(document()), text=True)
    return _HEADER + text[text.index("export ") :]


if __name__ == "__main__":
    install_tools()
    TYPES.write_text(generated())
