"""`python -m tests.system.torture.enter NET CLOCK PARENT MODULE ...`: runs a module in a place.

NET is the file of a network namespace, CLOCK one with the offset of the wall clock (`-`: none), and
PARENT the pid of the process that starts this. Only `time.time` and `time.time_ns` are moved, like
a step of the system's clock. gRPC's deadlines are points in time that its C core compares with the
system's clock, so it sees that one.
"""

import mmap
import runpy
import struct
import sys
import time
from pathlib import Path
from types import SimpleNamespace

from tests.support.lineage import live_with
from tests.system.torture import world

CLOCK_FORMAT = "<q"  # nanoseconds


def main() -> None:
    """Runs the module as the main program."""
    net, clock, parent, module, *arguments = sys.argv[1:]
    if not live_with(int(parent)):
        sys.exit("the process that started this has ended")
    world.enter_net(net)
    if clock != "-":
        _move_clock(Path(clock))
    sys.argv = [module, *arguments]
    runpy.run_module(module, run_name="__main__", alter_sys=True)


def _move_clock(path: Path) -> None:
    size = struct.calcsize(CLOCK_FORMAT)
    with path.open("rb") as file:
        offset = mmap.mmap(file.fileno(), size, access=mmap.ACCESS_READ)
    time_ns = time.time_ns
    unmoved = SimpleNamespace(**vars(time))
    # The modules of gRPC that read the clock; some are loaded late.
    import grpc._channel
    import grpc._server
    import grpc.aio

    for name, module in list(sys.modules.items()):
        of_grpc = name.partition(".")[0] == grpc.__name__
        if of_grpc and getattr(module, "time", None) is time:
            vars(module)["time"] = unmoved

    def moved_ns() -> int:
        (step,) = struct.unpack(CLOCK_FORMAT, offset[:size])
        return time_ns() + int(step)

    time.time_ns = moved_ns
    time.time = lambda: moved_ns() / 1e9


if __name__ == "__main__":
    main()
