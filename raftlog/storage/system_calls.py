"""File system calls that differ between Linux and macOS. Each function raises OSError as the system does."""

import errno
import fcntl
import os
import struct
from pathlib import Path

F_FULLFSYNC: int | None = getattr(fcntl, "F_FULLFSYNC", None)
"""Defined on macOS, where fsync leaves the data in the drive's volatile cache."""
F_NOCACHE: int | None = getattr(fcntl, "F_NOCACHE", None)
O_DIRECT: int = getattr(os, "O_DIRECT", 0)
HAS_FDATASYNC = hasattr(os, "fdatasync") and F_FULLFSYNC is None
HAS_FADVISE = hasattr(os, "posix_fadvise")
HAS_PWRITEV = hasattr(os, "pwritev")

# From <sys/fcntl.h> of macOS; Python does not export them. `_FSTORE` is flags, mode, offset, length, bytes allocated.
_F_PREALLOCATE, _F_ALLOCATEALL, _F_PEOFPOSMODE = 42, 4, 3
_FSTORE = struct.Struct("Iiqqq")
_UNSUPPORTED = frozenset({errno.ENOTSUP, errno.EOPNOTSUPP, errno.EINVAL, errno.ENOTTY})
_ZEROS_BYTES = 1 << 20


def synchronize(descriptor: int) -> None:
    """Block until a file or directory is on stable storage."""
    if F_FULLFSYNC is None or not _try_fcntl(descriptor, F_FULLFSYNC):
        os.fsync(descriptor)


def allocate(descriptor: int, length: int) -> None:
    """Reserve disk space up to `length` and extend the file with zeros. Existing content is kept."""
    if hasattr(os, "posix_fallocate"):
        os.posix_fallocate(descriptor, 0, length)
        return
    end = os.fstat(descriptor).st_size
    if end >= length:
        return
    request = _FSTORE.pack(_F_ALLOCATEALL, _F_PEOFPOSMODE, 0, length - end, 0)
    is_macos = F_FULLFSYNC is not None
    if is_macos and _try_fcntl(descriptor, _F_PREALLOCATE, request):
        os.ftruncate(descriptor, length)
        return
    # ftruncate alone would leave a hole, which reserves nothing.
    while end < length:
        end += os.pwrite(descriptor, bytes(min(_ZEROS_BYTES, length - end)), end)


def open_uncached(path: Path) -> int:
    """Open a file for reading without O_DIRECT. On macOS the reads do not fill the page cache."""
    descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        if F_NOCACHE is not None:
            _try_fcntl(descriptor, F_NOCACHE, 1)
    except OSError:
        os.close(descriptor)
        raise
    return descriptor


def _try_fcntl(descriptor: int, command: int, argument: int | bytes = 0) -> bool:
    """Return False if the file system does not support the command. Any other error, such as EIO, is raised."""
    try:
        fcntl.fcntl(descriptor, command, argument)
    except OSError as error:
        if error.errno in _UNSUPPORTED:
            return False
        raise
    return True
