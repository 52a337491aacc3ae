"""Tells an SQLite file from another that has the same path and inode, as the first files of two new volumes have."""

import contextlib
import os
import secrets
import sys
from pathlib import Path

ATTRIBUTE = "user.tallymq.instance"


def instance_of(file: str) -> str:
    """Return what a file does not share with its copies, or "". It survives a reboot, a rename and a new mount.

    The file is never opened, because closing it would release this process's SQLite locks.
    """
    random_id = _random_id(file)
    volume = _volume_id(file)
    return f"{random_id} {volume}" if random_id or volume else ""


def _random_id(file: str) -> str:
    """Return the id in an extended attribute, which a copy of the file's contents lacks. The first caller sets it."""
    if sys.platform == "linux":
        with contextlib.suppress(OSError):
            return os.getxattr(file, ATTRIBUTE).hex()
        with contextlib.suppress(OSError):
            os.setxattr(file, ATTRIBUTE, secrets.token_bytes(16), os.XATTR_CREATE)
        # Another process may have been first.
        with contextlib.suppress(OSError):
            return os.getxattr(file, ATTRIBUTE).hex()
    return ""


def _volume_id(file: str) -> int:
    """Return 32 bits of the file system's id, or 0. They tell a copy that has kept the attribute, as `cp -a` does."""
    if sys.platform == "linux":
        with contextlib.suppress(OSError):
            volume = os.statvfs(file).f_fsid & 0xFFFF_FFFF
            # XFS reports the number of its device, which changes when the volume is attached again.
            return 0 if volume == Path(file).stat().st_dev else volume
    return 0
