"""Compares versions, and refuses other packages that are older than those that namestore tests.

pip enforces the bounds of an extra only if the application asks for that extra.
"""

import re

from namestore.errors import NotInstalled

# By the extra in pyproject.toml: its package, and the lower bound there.
OLDEST = {
    "mongodb": ("PyMongo", "4.13.0"),
    "sqlalchemy": ("SQLAlchemy", "2.0.44"),
}


def require(extra: str, installed: str) -> None:
    """Raises `NotInstalled` if the installed version of an extra's package is too old."""
    package, oldest = OLDEST[extra]
    if numbers_of(installed) < numbers_of(oldest):
        raise NotInstalled(
            f"namestore needs {package} {oldest} or newer, but {installed} is installed; run: "
            f"pip install 'namestore[{extra}]'"
        )


def numbers_of(version: str) -> list[int]:
    """Returns the three numbers of a version, by which 0.3.10 is newer than 0.3.9."""
    release = re.split(r"[^\d.]", version)[0]  # without an ending such as rc1
    return [*(int(each) for each in release.split(".") if each), 0, 0][:3]
