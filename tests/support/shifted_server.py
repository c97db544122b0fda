"""Runs a node whose wall clock is shifted: `python shifted_server.py FILE ARGUMENTS`.

The file says by how much, such as `+60d`, and may be replaced at any time. libfaketime reads that
format too, but cannot shift Python's wall clock alone: `time.sleep` then fails.
"""

import sys
import time
from importlib import import_module
from pathlib import Path
from types import SimpleNamespace

if __name__ == "__main__":
    # gRPC compares deadlines from its C library with Python's clock, so it keeps the real one.
    vars(import_module("grpc._cython.cygrpc"))["time"] = SimpleNamespace(time=time.time)
    file, real_ns = Path(sys.argv.pop(1)), time.time_ns
    time.time_ns = lambda: real_ns() + int(file.read_text().removesuffix("d")) * 86_400 * 10**9
    time.time = lambda: time.time_ns() / 1e9
    import_module("namestore.__main__").server()
