"""Generates namestore/v1/ from protos/, or checks that the committed files are up to date.

usage: python tools/protos.py write | check

Generated code needs a protobuf that is at least as new as protoc. To support older versions of
protobuf, this tool installs an old protoc, in a virtual environment of its own.
"""

import os
import subprocess
import sys
import tempfile
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
PACKAGE = Path("namestore/v1")
# The oldest with a package for Python 3.14. Its code runs on protobuf 6.31.1 and later, and on
# grpcio 1.75.1 and later.
COMPILER = "grpcio-tools==1.75.1"
COMPILER_DIR = Path(sys.prefix) / "protoc"


def compiler() -> str:
    """Returns the Python that has protoc. Installs protoc if necessary."""
    python = COMPILER_DIR / "bin" / "python"
    installed = COMPILER_DIR / COMPILER
    if not installed.exists():
        print(f"installing {COMPILER} into {COMPILER_DIR}")
        # An environment that uv has made from Debian's Python cannot give a new one its own pip.
        venv = (sys.executable, "-m", "venv", "--clear", "--without-pip")
        subprocess.run([*venv, COMPILER_DIR], check=True)
        pip = (sys.executable, "-m", "pip", "--python", python)
        subprocess.run([*pip, "install", "--quiet", COMPILER], check=True)
        installed.touch()
    return str(python)


def generate(target: Path) -> None:
    """Runs protoc with its four outputs into `target`."""
    sources = sorted((ROOT / "protos" / PACKAGE).glob("*.proto"))
    # protoc finds the mypy plugins, which are programs beside this Python, by PATH.
    path = os.pathsep.join((str(Path(sys.executable).parent), os.environ.get("PATH", "")))
    subprocess.run(
        [
            compiler(),
            "-m",
            "grpc_tools.protoc",
            "-Iprotos",
            f"--python_out={target}",
            f"--grpc_python_out={target}",
            f"--mypy_out=quiet:{target}",
            f"--mypy_grpc_out=quiet:{target}",
            *(str(source.relative_to(ROOT)) for source in sources),
        ],
        cwd=ROOT,
        env={**os.environ, "PATH": path},
        check=True,
    )


def generated_files(root: Path) -> dict[str, bytes]:
    """Returns the content of all generated files under `root`, by name."""
    return {path.name: path.read_bytes() for path in sorted((root / PACKAGE).glob("*_pb2*.py*"))}


def check() -> int:
    """Compares the committed files with new ones. Returns the exit code."""
    with tempfile.TemporaryDirectory() as scratch:
        generate(Path(scratch))
        fresh = generated_files(Path(scratch))
    committed = generated_files(ROOT)
    stale = sorted(
        name for name in fresh.keys() | committed.keys() if fresh.get(name) != committed.get(name)
    )
    if not stale:
        return 0
    print(f"out of date: {', '.join(f'{PACKAGE}/{name}' for name in stale)}")
    print("run `make protos` and commit the result")
    return 1


def main(arguments: list[str]) -> int:
    """Runs the command. Returns the exit code."""
    match arguments:
        case ["write"]:
            generate(ROOT)
            return 0
        case ["check"]:
            return check()
        case _:
            print(__doc__, file=sys.stderr)
            return 2


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
