"""Runs a function in namespaces of its own: processes, mounts and network.

When the function's process ends, in whatever way, the kernel kills every process in its namespaces,
and all mounts and network devices disappear with them. It also ends with the process that called
`run`.
"""

import ctypes
import fcntl
import os
import signal
import socket
import struct
import sys
from collections.abc import Callable
from pathlib import Path
from types import FrameType

from tests.support.lineage import die_with_parent

INTERRUPTED = 130

_NEW_MOUNTS, _NEW_USERS, _NEW_PIDS, NEW_NET = 0x00020000, 0x10000000, 0x20000000, 0x40000000
_MOUNT_RECURSIVE, _MOUNT_PRIVATE, _UNMOUNT_DETACH = 0x4000, 0x40000, 2
# From linux/if_tun.h and linux/sockios.h.
_SET_TUN, _TUN_WITHOUT_HEADER = 0x400454CA, 0x1001  # IFF_TUN | IFF_NO_PI
_SET_FLAGS, _SET_ADDRESS, _SET_MASK = 0x8914, 0x8916, 0x891C
_UP_AND_RUNNING = 0x41

_libc = ctypes.CDLL(None, use_errno=True)


def obstacle() -> str:
    """Why `run` would fail here; empty if it would work. Tries it in a process of its own."""
    source, sink = os.pipe()
    child = os.fork()
    if child == 0:
        try:
            _leave()
            if os.fork() == 0:
                _settle()
                os.close(open_tunnel("probe"))
                os.write(sink, b"works")
                os._exit(0)
            os.wait()
        except OSError as error:
            os.write(sink, str(error).encode())
        finally:
            os._exit(0)
    os.close(sink)
    with os.fdopen(source, "rb") as pipe:
        answer = pipe.read().decode()
    os.waitpid(child, 0)
    return "" if answer == "works" else answer or "the attempt failed"


def run(function: Callable[[], int]) -> int:
    """Runs the function in new namespaces and returns its exit code.

    The caller has no threads. A first SIGINT, SIGTERM or SIGHUP raises KeyboardInterrupt in the
    function; a second one kills it.
    """
    _leave()
    child = os.fork()
    if child == 0:
        os._exit(_first_process(function))
    received: list[int] = []

    def pass_on(number: int, frame: FrameType | None) -> None:
        received.append(number)
        os.kill(child, signal.SIGTERM if len(received) == 1 else signal.SIGKILL)

    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, pass_on)
    _, status = os.waitpid(child, 0)
    code = os.waitstatus_to_exitcode(status)
    return INTERRUPTED if code < 0 and received else abs(code)


def _leave() -> None:
    """Enters new namespaces; an ordinary user becomes root in a user namespace."""
    kinds = _NEW_PIDS | _NEW_MOUNTS | NEW_NET
    if os.geteuid() == 0:
        unshare(kinds)
        return
    user, group = os.geteuid(), os.getegid()
    unshare(kinds | _NEW_USERS)
    Path("/proc/self/setgroups").write_text("deny")
    Path("/proc/self/uid_map").write_text(f"0 {user} 1")
    Path("/proc/self/gid_map").write_text(f"0 {group} 1")


def _settle() -> None:
    die_with_parent()
    flags = _MOUNT_RECURSIVE | _MOUNT_PRIVATE
    _checked(_libc.mount(b"none", b"/", None, flags, None), "mount --make-rprivate /")
    mount("proc", Path("/proc"))


def _first_process(function: Callable[[], int]) -> int:
    def interrupt(number: int, frame: FrameType | None) -> None:
        signal.signal(signal.SIGTERM, signal.SIG_IGN)
        raise KeyboardInterrupt

    signal.signal(signal.SIGTERM, interrupt)
    os.setsid()  # Ctrl-C in the terminal reaches only the process outside, which passes it on
    try:
        _settle()
        return function()
    except KeyboardInterrupt:
        return INTERRUPTED
    except BaseException:  # noqa: BLE001  # this process ends with `os._exit`
        sys.excepthook(*sys.exc_info())
        return 2
    finally:
        sys.stdout.flush()


# -- system calls -------------------------------------------------------------------------------


def unshare(flags: int) -> None:
    """Moves the calling thread into new namespaces. Raises OSError."""
    _checked(_libc.unshare(flags), "unshare")


def enter_net(path: str) -> None:
    """Enters the network namespace of a file. Raises OSError."""
    descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        _checked(_libc.setns(descriptor, NEW_NET), f"setns {path}")
    finally:
        os.close(descriptor)


def mount(kind: str, place: Path, options: str = "") -> None:
    """Mounts a file system without a device, such as tmpfs. Raises OSError."""
    name = kind.encode()
    code = _libc.mount(name, os.fsencode(place), name, 0, options.encode() or None)
    _checked(code, f"mount -t {kind} {place}")


def unmount(place: Path) -> None:
    """Unmounts at once, even if it is in use. Raises OSError."""
    _checked(_libc.umount2(os.fsencode(place), _UNMOUNT_DETACH), f"umount {place}")


def open_tunnel(name: str) -> int:
    """Creates a network device whose packets are read from and written to the returned file.

    Non-blocking. The device exists while the file is open. Raises OSError.
    """
    descriptor = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK | os.O_CLOEXEC)
    try:
        request = struct.pack("16sH22x", name.encode(), _TUN_WITHOUT_HEADER)
        fcntl.ioctl(descriptor, _SET_TUN, request)
    except OSError:
        os.close(descriptor)
        raise
    return descriptor


def bring_up(name: str, address: str | None = None) -> None:
    """Gives a device an address in a /24 network and starts it."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as control:
        if address is not None:
            for command, text in ((_SET_ADDRESS, address), (_SET_MASK, "255.255.255.0")):
                packed = socket.inet_aton(text)
                request = struct.pack("16sHH4s16x", name.encode(), socket.AF_INET, 0, packed)
                fcntl.ioctl(control, command, request)
        fcntl.ioctl(control, _SET_FLAGS, struct.pack("16sH22x", name.encode(), _UP_AND_RUNNING))


def _checked(code: int, what: str) -> None:
    if code != 0:
        number = ctypes.get_errno()
        raise OSError(number, f"{what}: {os.strerror(number)}")
