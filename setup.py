"""What pyproject.toml cannot say: the .proto files in the wheel, and a README for the index."""

import re
import shutil
import tomllib
from pathlib import Path

from setuptools import setup
from setuptools.command.build_py import build_py

ROOT = Path(__file__).resolve().parent


class BuildWithProtos(build_py):
    """Puts the .proto files beside the code generated from them, as googleapis-common-protos does.

    So the directory that namestore is installed in serves as an include path of protoc.
    """

    def run(self) -> None:
        """Builds the packages."""
        super().run()
        if not self.editable_mode:
            shutil.copytree(ROOT / "protos", self.build_lib, dirs_exist_ok=True)


def readme() -> str:
    """Returns the README. If the repository is known, its links lead to this version there."""
    text = (ROOT / "README.md").read_text("utf-8")
    project = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))["project"]
    if "urls" not in project:
        return text
    package = (ROOT / "namestore/__init__.py").read_text("utf-8")
    version = re.findall(r'^__version__ = "(.+)"', package, re.MULTILINE)[0]
    repository = project["urls"]["Repository"]
    files, images = (f"{repository}/{kind}/v{version}/" for kind in ("blob", "raw"))
    text = re.sub(r"(!\[[^]]*\]\()(?!https?:)", rf"\g<1>{images}", text)
    return re.sub(r"(?<=\]\()(?!https?:|#)", files, text)


setup(
    cmdclass={"build_py": BuildWithProtos},
    long_description=readme(),
    long_description_content_type="text/markdown",
)
