"""A loop-mounted file system for simulating a full disk or a power cut, which loses everything not synced."""

import errno
import fcntl
import os
import struct
import subprocess
from collections.abc import Sequence
from pathlib import Path

IMAGE_BYTES = 2 << 30
BALLAST = "ballast"
MIB = 1 << 20
BLOCK = 4096
SHUTDOWN = 0x8004587D
"""The ioctl that shuts down an xfs or ext4 file system."""
WITHOUT_THE_JOURNAL = struct.pack("I", 2)
MAKE = {"xfs": ("mkfs.xfs", "-q"), "ext4": ("mkfs.ext4", "-q", "-F")}


def run(*command: str) -> None:
    """Run a program. Raises CalledProcessError with its output if it fails."""
    subprocess.run(command, check=True, capture_output=True, timeout=120, stdin=subprocess.DEVNULL)


class LoopFileSystem:
    """An xfs or ext4 in a sparse file, mounted on a folder."""

    def __init__(self, folder: Path, kind: str = "xfs", image_bytes: int = IMAGE_BYTES) -> None:
        self._image = folder.with_suffix(".img")
        self.folder = folder
        folder.mkdir(parents=True)
        with self._image.open("wb") as image:
            image.truncate(image_bytes)
        run(*MAKE[kind], str(self._image))
        self.mount()

    def __enter__(self) -> LoopFileSystem:
        return self

    def __exit__(self, *_: object) -> None:
        self.discard()

    def mount(self) -> None:
        """Mount the image."""
        run("mount", "-o", "loop", str(self._image), str(self.folder))

    def unmount(self) -> None:
        """Unmount the image. Every process that uses it must have exited."""
        run("umount", str(self.folder))

    def discard(self) -> None:
        """Unmount and delete the image."""
        self.unmount()
        self._image.unlink()

    def fill(self) -> None:
        """Allocate all free space until `free` is called."""
        with (self.folder / BALLAST).open("wb") as ballast:
            size = MIB
            while size >= BLOCK:
                try:
                    os.posix_fallocate(ballast.fileno(), ballast.seek(0, os.SEEK_END), size)
                except OSError as error:
                    if error.errno != errno.ENOSPC:
                        raise
                    size //= 2
                else:
                    size *= 2

    def free(self) -> None:
        """Release the space that `fill` took, and sync so that a power cut cannot undo the release."""
        (self.folder / BALLAST).unlink()
        folder = os.open(self.folder, os.O_RDONLY)
        try:
            os.fsync(folder)
        finally:
            os.close(folder)

    def cut_power(self) -> None:
        """Cut the power of this file system. See `cut_power_together`."""
        cut_power_together([self])


def cut_power_together(disks: Sequence[LoopFileSystem]) -> None:
    """Shut down the file systems within microseconds of each other. All later I/O on them fails.

    A sync in progress may still report success although its data is lost (seen in 11 of 5,000 cuts of xfs under a
    write-and-sync loop). Freeze any process whose durability is under test before calling this.
    """
    handles = [os.open(disk.folder, os.O_RDONLY) for disk in disks]
    try:
        for handle in handles:
            fcntl.ioctl(handle, SHUTDOWN, WITHOUT_THE_JOURNAL)
    finally:
        for handle in handles:
            os.close(handle)
