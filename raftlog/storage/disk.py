"""The disk as the log sees it: files by name in one folder. The real one is here; a simulator brings its own."""

from __future__ import annotations

import errno
import mmap
import os
from collections import deque
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Protocol

from tallymq.raftlog.storage import system_calls

# IOV_MAX of Linux and macOS: more pieces than this in one call are refused by the kernel.
PIECES_MAX = 1024
DIRECT_BYTES = 4096
"""What reads past the cache are aligned to."""
_LOST_NAMES = ("EIO", "ENODATA", "EILSEQ", "EREMOTEIO", "EBADMSG", "EUCLEAN")
LOST = frozenset(getattr(errno, name) for name in _LOST_NAMES if hasattr(errno, name))
"""With one of these a read ends where the disk has lost what was written; any other error is no word on that.

Linux says EIO of all that goes through its cache. Past it a bad sector is ENODATA, a checksum that the device keeps
EILSEQ, a fault of its own EREMOTEIO. Where the file system's record of a file is lost, it is one of the last two.
"""

SMALL_WRITE_BYTES_MAX = 16 << 10
"""Of more, to write it twice costs about what the sync saves."""
SMALL_WRITES_MIN = 32
"""Small writes in a row before zeros are written ahead: among large ones, all would be written twice."""
ZEROS_BYTES = 128 << 10
"""Written ahead at a time: to sync them takes about as long as two small writes do."""
_ZERO_PAGE = bytes(mmap.PAGESIZE)


class DiskFile(Protocol):
    """One open file. Offsets and lengths are bytes. Every method raises OSError as the operating system does."""

    def write(self, offset: int, pieces: Sequence[bytes], uncached: Sequence[range] = ()) -> None:
        """Write all pieces, one after the other, from `offset`; nothing is durable before `synchronize`.

        `uncached`: ascending stretches of the file, among what is written, that nobody is likely to read. It is advice
        and changes nothing that can be read.
        """

    def read(self, offset: int, length: int) -> bytes:
        """Return at most `length` bytes from `offset`; fewer only at the end of the file."""

    def synchronize(self) -> None:
        """Block until every write so far, and the length, are on stable storage. May be called from any thread."""

    def allocate(self, length: int) -> None:
        """Reserve room up to `length`; the file is at least that long afterwards, zeros where nothing was written."""

    def truncate(self, length: int) -> None:
        """Cut the file, or lengthen it with zeros."""

    def length(self) -> int:
        """Return the file's length."""

    def close(self) -> None:
        """Give the handle back; idempotent. Nothing is synced by it."""


class Disk(Protocol):
    """One folder of files. Names hold no separators."""

    def create(self, name: str) -> DiskFile:
        """Make an empty file and open it; FileExistsError where there is one."""

    def open(self, name: str) -> DiskFile:
        """Open an existing file for reading and writing; FileNotFoundError where there is none."""

    def open_past_cache(self, name: str) -> DiskFile:
        """Open a file for reading what is on the medium, past what the operating system remembers of it.

        FileNotFoundError where there is none. Where the file system cannot do that, it is opened as any other.
        """

    def names(self) -> list[str]:
        """Return the names of all files, sorted."""

    def rename(self, old: str, new: str) -> None:
        """Give a file another name, replacing what had it."""

    def remove(self, name: str) -> None:
        """Remove a file."""

    def synchronize_names(self) -> None:
        """Block until files made, renamed and removed so far stay so after a power cut. Any thread may call it."""

    def free_bytes(self) -> int:
        """Return how much room an ordinary process has left on this disk."""


class RealFile:
    """A file of the operating system.

    While small writes go into room that it has allocated, it writes zeros ahead of them. That changes nothing that can
    be read. But the first write to a block changes the file system's own records, which a sync has to write as well:
    that is half of what it takes (decision 0054).

    What nobody is likely to read leaves the system's cache once it is synced (decision 0055).
    """

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        # Between these lies what was allocated through this handle, and never written.
        self._blank_start = self._blank_end = 0
        self._small_writes = 0
        # Who writes appends, and the thread that syncs pops: a deque needs no lock for that.
        self._uncached: deque[range] = deque()

    def write(self, offset: int, pieces: Sequence[bytes], uncached: Sequence[range] = ()) -> None:
        """Write all pieces with as few system calls as the kernel allows; what is `uncached` by its own."""
        end = offset + sum(map(len, pieces))
        is_past_written = end > self._blank_start
        if is_past_written:
            # Before writing: a write that fails may be done in part, and zeros must never go over that.
            self._blank_start = end
        if uncached and system_calls.HAS_FADVISE:
            self._write_apart(offset, pieces, uncached)
        else:
            self._write_all(offset, pieces)
        self._small_writes = self._small_writes + 1 if end - offset <= SMALL_WRITE_BYTES_MAX else 0
        if is_past_written and self._small_writes >= SMALL_WRITES_MIN:
            self._write_zeros()

    def _write_apart(self, offset: int, pieces: Sequence[bytes], uncached: Sequence[range]) -> None:
        """Write the stretches by themselves: Linux caches a write in large units, and gives up whole ones only."""
        pages = [stretch for stretch in map(_whole_pages, uncached) if stretch]
        borders = [border for stretch in pages for border in (stretch.start, stretch.stop)]
        for start, part in _cut(offset, pieces, borders):
            self._write_all(start, part)
        self._uncached += pages

    def _write_all(self, offset: int, pieces: Sequence[bytes | memoryview]) -> None:
        for first in range(0, len(pieces), PIECES_MAX):
            group = pieces[first : first + PIECES_MAX]
            wanted = sum(map(len, group))
            written = os.pwritev(self._descriptor, group, offset) if system_calls.HAS_PWRITEV else 0
            if written < wanted:
                self._write_rest(offset + written, b"".join(group)[written:])
            offset += wanted

    def _write_zeros(self) -> None:
        """Write zeros ahead, page by page: Linux caches a larger write as one piece, which a block makes dirty."""
        size = len(_ZERO_PAGE)
        end = min(self._blank_start + ZEROS_BYTES, self._blank_end)
        try:
            for offset in range(self._blank_start, end - size + 1, size):
                os.pwrite(self._descriptor, _ZERO_PAGE, offset)
                self._blank_start = offset + size
        except OSError:
            # The caller's own write is done. If the disk is at fault, its next one will say so.
            self._blank_end = 0

    def _write_rest(self, offset: int, rest: bytes) -> None:
        view = memoryview(rest)
        while view:
            written = os.pwrite(self._descriptor, view, offset)
            view = view[written:]
            offset += written

    def read(self, offset: int, length: int) -> bytes:
        """Read with as many calls as it takes."""
        data = os.pread(self._descriptor, length, offset)
        while data and len(data) < length:
            more = os.pread(self._descriptor, length - len(data), offset + len(data))
            if not more:
                break
            data += more
        return data

    def synchronize(self) -> None:
        """Sync the file, which releases the GIL; then drop the `uncached` ranges from the page cache."""
        # Counted first: what is written meanwhile is not clean by then, and would stay in the cache.
        stretch_count = len(self._uncached)
        if system_calls.HAS_FDATASYNC:
            os.fdatasync(self._descriptor)
        else:
            system_calls.synchronize(self._descriptor)
        for _ in range(stretch_count):
            stretch = self._uncached.popleft()
            # Advice that is refused takes nothing from what the sync has done.
            with suppress(OSError):
                os.posix_fadvise(self._descriptor, stretch.start, len(stretch), os.POSIX_FADV_DONTNEED)

    def allocate(self, length: int) -> None:
        """Reserve the space, so that a round within `length` cannot find the disk full."""
        before = self.length()
        system_calls.allocate(self._descriptor, length)
        self._blank_start, self._blank_end = before, length

    def truncate(self, length: int) -> None:
        """Call ftruncate."""
        self._blank_end = 0
        os.ftruncate(self._descriptor, length)

    def length(self) -> int:
        """Return what fstat says."""
        return os.fstat(self._descriptor).st_size

    def close(self) -> None:
        """Close the descriptor once."""
        if self._descriptor >= 0:
            descriptor, self._descriptor = self._descriptor, -1
            os.close(descriptor)


def _whole_pages(stretch: range) -> range:
    """Return the pages that lie within: to write part of one may make the system read the rest."""
    first_page = (stretch.start + mmap.PAGESIZE - 1) // mmap.PAGESIZE
    end_page = stretch.stop // mmap.PAGESIZE
    return range(first_page * mmap.PAGESIZE, end_page * mmap.PAGESIZE)


def _cut(offset: int, pieces: Sequence[bytes], borders: Sequence[int]) -> Iterator[tuple[int, list[memoryview]]]:
    """Cut pieces that lie from `offset` at the ascending `borders`; yield each part's offset and pieces."""
    ahead = deque(borders)
    part_start = position = offset
    part: list[memoryview] = []
    for piece in pieces:
        rest = memoryview(piece)
        while ahead and ahead[0] < position + len(rest):
            taken = ahead.popleft() - position
            yield part_start, [*part, rest[:taken]]
            position += taken
            part_start, part, rest = position, [], rest[taken:]
        part.append(rest)
        position += len(rest)
    yield part_start, part


class DirectFile(RealFile):
    """A file that is read past the page cache: whole blocks, into memory that begins at a page."""

    def read(self, offset: int, length: int) -> bytes:
        """Read the blocks that hold these bytes."""
        begin = offset // DIRECT_BYTES * DIRECT_BYTES
        end = -(-(offset + length) // DIRECT_BYTES) * DIRECT_BYTES
        with mmap.mmap(-1, max(end - begin, DIRECT_BYTES)) as buffer:
            held = 0
            while held < end - begin:
                count = os.preadv(self._descriptor, [memoryview(buffer)[held:]], begin + held)
                held += count
                if count == 0 or count % DIRECT_BYTES:
                    break
            return buffer[offset - begin : max(min(held, offset - begin + length), offset - begin)]


class RealDisk:
    """A folder of the operating system; made, and its own name synced, where it is missing."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        if not folder.is_dir():
            folder.mkdir(mode=0o700, parents=True)
            synchronize_folder(folder.parent)

    def create(self, name: str) -> RealFile:
        """Make a file that only this user may read."""
        return RealFile(os.open(self._folder / name, os.O_RDWR | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600))

    def open(self, name: str) -> RealFile:
        """Open a file that exists."""
        return RealFile(os.open(self._folder / name, os.O_RDWR | os.O_CLOEXEC))

    def open_past_cache(self, name: str) -> RealFile:
        """Open with O_DIRECT, which macOS and some file systems do not support."""
        if system_calls.O_DIRECT:
            try:
                return DirectFile(os.open(self._folder / name, os.O_RDONLY | system_calls.O_DIRECT | os.O_CLOEXEC))
            except OSError as error:
                if error.errno != errno.EINVAL:
                    raise
        return RealFile(system_calls.open_uncached(self._folder / name))

    def names(self) -> list[str]:
        """List regular files only."""
        with os.scandir(self._folder) as entries:
            return sorted(entry.name for entry in entries if entry.is_file(follow_symlinks=False))

    def rename(self, old: str, new: str) -> None:
        """Rename within the folder, atomically."""
        os.replace(self._folder / old, self._folder / new)

    def remove(self, name: str) -> None:
        """Unlink."""
        os.unlink(self._folder / name)

    def synchronize_names(self) -> None:
        """Call fsync on the folder."""
        synchronize_folder(self._folder)

    def free_bytes(self) -> int:
        """Ask statvfs."""
        return free_bytes(self._folder)


def free_bytes(folder: Path) -> int:
    """Return the room that an ordinary process has on the disk of `folder`, in bytes."""
    status = os.statvfs(folder)
    return status.f_bavail * status.f_frsize


def total_bytes(folder: Path) -> int:
    """Return how large the disk of `folder` is, in bytes."""
    status = os.statvfs(folder)
    return status.f_blocks * status.f_frsize


def synchronize_folder(folder: Path) -> None:
    """Make the names in a folder durable."""
    descriptor = os.open(folder, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        system_calls.synchronize(descriptor)
    finally:
        os.close(descriptor)
