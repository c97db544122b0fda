"""Raises `NotInstalled` on import under Windows.

Modules that need Unix import this one, so that the error contains the remedy. Only this module
imports `fcntl` and `resource` directly.
"""

from contextlib import suppress

from namestore.errors import NotInstalled

try:
    import fcntl
    import resource
except ImportError as error:
    raise NotInstalled(
        "this part of namestore does not run on Windows; use WSL or the container. The clients, "
        "the fields and namestore.testing do run on Windows",
        missing=str(error.name),
    ) from None

__all__ = ["allow_open_files", "fcntl", "open_files_limit", "resource"]

# macOS reports that the number of open files has no limit, but promises only this many (OPEN_MAX).
_OPEN_FILES_OF_MACOS = 10_240


def open_files_limit() -> int:
    """Returns how many files this process may have open."""
    files, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return _OPEN_FILES_OF_MACOS if files == resource.RLIM_INFINITY else files


def allow_open_files() -> None:
    """Raises the limit on open files to the maximum that the system allows.

    Each connection needs one. Most systems start with 1024, which a few hundred application servers
    use up. The node could then not open its own files any more.
    """
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    files = _OPEN_FILES_OF_MACOS if most == resource.RLIM_INFINITY else most
    if files > open_files_limit():
        with suppress(ValueError, OSError):  # macOS has a further limit, kern.maxfilesperproc
            resource.setrlimit(resource.RLIMIT_NOFILE, (files, most))
