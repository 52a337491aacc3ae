"""The log's disk interface, a flat directory of files, and its implementation. The simulator has its own."""

import errno
import mmap
import os
from collections import deque
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Protocol

from tallymq.raftlog.storage import system_calls

# IOV_MAX on Linux and macOS. The kernel rejects more buffers than this in one call.
BUFFERS_MAX = 1024
DIRECT_BYTES = 4096
"""Alignment of direct reads."""
_LOST_NAMES = ("EIO", "ENODATA", "EILSEQ", "EREMOTEIO", "EBADMSG", "EUCLEAN")
LOST = frozenset(getattr(errno, name) for name in _LOST_NAMES if hasattr(errno, name))
"""Read errors that mean the disk has lost data. Other errors say nothing about the data.

Linux reports EIO for all buffered reads. For direct reads, a bad sector is ENODATA, a device checksum failure EILSEQ
and a device fault EREMOTEIO. The last two names mean that the file system's metadata for the file is corrupt.
"""

SMALL_WRITE_BYTES_MAX = 16 << 10
"""Above this size, writing the blocks twice costs about as much as it saves in the sync."""
SMALL_WRITES_MIN = 32
"""Consecutive small writes before zero-filling starts. Mixed with large writes, everything would be written twice."""
ZEROS_BYTES = 128 << 10
"""Bytes zero-filled at a time. Syncing them takes about as long as two small writes."""
_ZERO_PAGE = bytes(mmap.PAGESIZE)


class DiskFile(Protocol):
    """An open file. Offsets and lengths are in bytes. Every method may raise OSError."""

    def write(self, offset: int, buffers: Sequence[bytes], uncached: Sequence[range] = ()) -> None:
        """Write the buffers consecutively at `offset`. Nothing is durable until `synchronize`.

        `uncached` lists ascending file ranges within the write that are unlikely to be read. It is only a caching hint.
        """

    def read(self, offset: int, length: int) -> bytes:
        """Return at most `length` bytes from `offset`; fewer only at the end of the file."""

    def synchronize(self) -> None:
        """Block until every write so far, and the length, are on stable storage. May be called from any thread."""

    def allocate(self, length: int) -> None:
        """Preallocate the file to at least `length` bytes. Unwritten parts read as zeros."""

    def truncate(self, length: int) -> None:
        """Shorten the file, or extend it with zeros."""

    def length(self) -> int:
        """Return the file's length."""

    def close(self) -> None:
        """Close the file without syncing. Idempotent."""


class Disk(Protocol):
    """One directory of files. Names contain no separators."""

    def create(self, name: str) -> DiskFile:
        """Create and open an empty file. Raises FileExistsError if it exists."""

    def open(self, name: str) -> DiskFile:
        """Open a file for reading and writing. Raises FileNotFoundError if it is missing."""

    def open_past_cache(self, name: str) -> DiskFile:
        """Open a file for reads that bypass the page cache, or for normal reads if the file system cannot do that.

        Raises FileNotFoundError if it is missing.
        """

    def names(self) -> list[str]:
        """Return the names of all files, sorted."""

    def remove(self, name: str) -> None:
        """Remove a file."""

    def synchronize_names(self) -> None:
        """Block until all creations and deletions so far are durable. May be called from any thread."""

    def free_bytes(self) -> int:
        """Return the free space available to an unprivileged process."""


class RealFile:
    """An operating system file.

    During a run of small writes into preallocated space, it zero-fills the blocks ahead, which does not change what is
    read. The first write to a block also updates file system metadata, and syncing that takes half of a sync's time.

    Ranges that are unlikely to be read are dropped from the page cache once they are synced.
    """

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        # The range that was preallocated through this handle and never written.
        self._blank_start = self._blank_end = 0
        self._small_writes = 0
        # The writer appends and the sync thread pops, which is safe on a deque without a lock.
        self._uncached: deque[range] = deque()

    def write(self, offset: int, buffers: Sequence[bytes], uncached: Sequence[range] = ()) -> None:
        """Write all buffers with as few system calls as possible, but write `uncached` ranges separately."""
        end = offset + sum(map(len, buffers))
        is_past_written = end > self._blank_start
        if is_past_written:
            # Advance first: a failed write may be partly done, and zeros must never overwrite it.
            self._blank_start = end
        if uncached and system_calls.HAS_FADVISE:
            self._write_apart(offset, buffers, uncached)
        else:
            self._write_all(offset, buffers)
        self._small_writes = self._small_writes + 1 if end - offset <= SMALL_WRITE_BYTES_MAX else 0
        if is_past_written and self._small_writes >= SMALL_WRITES_MIN:
            self._write_zeros()

    def _write_apart(self, offset: int, buffers: Sequence[bytes], uncached: Sequence[range]) -> None:
        """Write the uncached ranges separately, because Linux caches a write in large folios and evicts them whole."""
        pages = [span for span in map(_whole_pages, uncached) if span]
        borders = [border for span in pages for border in (span.start, span.stop)]
        for start, part in _cut(offset, buffers, borders):
            self._write_all(start, part)
        self._uncached += pages

    def _write_all(self, offset: int, buffers: Sequence[bytes | memoryview]) -> None:
        for first in range(0, len(buffers), BUFFERS_MAX):
            group = buffers[first : first + BUFFERS_MAX]
            wanted = sum(map(len, group))
            written = os.pwritev(self._descriptor, group, offset) if system_calls.HAS_PWRITEV else 0
            if written < wanted:
                self._write_rest(offset + written, b"".join(group)[written:])
            offset += wanted

    def _write_zeros(self) -> None:
        """Zero-fill ahead, page by page. Linux caches a larger write as one folio, which any later block dirties."""
        size = len(_ZERO_PAGE)
        end = min(self._blank_start + ZEROS_BYTES, self._blank_end)
        try:
            for offset in range(self._blank_start, end - size + 1, size):
                os.pwrite(self._descriptor, _ZERO_PAGE, offset)
                self._blank_start = offset + size
        except OSError:
            # The caller's write has succeeded. If the disk is faulty, the next write will report it.
            self._blank_end = 0

    def _write_rest(self, offset: int, rest: bytes) -> None:
        view = memoryview(rest)
        while view:
            written = os.pwrite(self._descriptor, view, offset)
            view = view[written:]
            offset += written

    def read(self, offset: int, length: int) -> bytes:
        """Read, continuing after short reads."""
        data = os.pread(self._descriptor, length, offset)
        while data and len(data) < length:
            more = os.pread(self._descriptor, length - len(data), offset + len(data))
            if not more:
                break
            data += more
        return data

    def synchronize(self) -> None:
        """Sync the file, which releases the GIL; then drop the `uncached` ranges from the page cache."""
        # Count first: ranges written during the sync are still dirty afterwards and would stay cached.
        span_count = len(self._uncached)
        if system_calls.HAS_FDATASYNC:
            os.fdatasync(self._descriptor)
        else:
            system_calls.synchronize(self._descriptor)
        for _ in range(span_count):
            span = self._uncached.popleft()
            # A rejected hint does not affect the sync.
            with suppress(OSError):
                os.posix_fadvise(self._descriptor, span.start, len(span), os.POSIX_FADV_DONTNEED)

    def allocate(self, length: int) -> None:
        """Preallocate space, so that a write within `length` cannot find the disk full."""
        before = self.length()
        system_calls.allocate(self._descriptor, length)
        self._blank_start, self._blank_end = before, length

    def truncate(self, length: int) -> None:
        """Call ftruncate."""
        self._blank_end = 0
        os.ftruncate(self._descriptor, length)

    def length(self) -> int:
        """Return the size from fstat."""
        return os.fstat(self._descriptor).st_size

    def close(self) -> None:
        """Close the descriptor once."""
        if self._descriptor >= 0:
            descriptor, self._descriptor = self._descriptor, -1
            os.close(descriptor)


def _whole_pages(span: range) -> range:
    """Return the whole pages within a range. Writing part of a page may make the kernel read the rest."""
    first_page = (span.start + mmap.PAGESIZE - 1) // mmap.PAGESIZE
    end_page = span.stop // mmap.PAGESIZE
    return range(first_page * mmap.PAGESIZE, end_page * mmap.PAGESIZE)


def _cut(offset: int, buffers: Sequence[bytes], borders: Sequence[int]) -> Iterator[tuple[int, list[memoryview]]]:
    """Split buffers that start at `offset` at the ascending `borders`. Yield each part's offset and buffers."""
    ahead = deque(borders)
    part_start = position = offset
    part: list[memoryview] = []
    for buffer in buffers:
        rest = memoryview(buffer)
        while ahead and ahead[0] < position + len(rest):
            taken = ahead.popleft() - position
            yield part_start, [*part, rest[:taken]]
            position += taken
            part_start, part, rest = position, [], rest[taken:]
        part.append(rest)
        position += len(rest)
    yield part_start, part


class DirectFile(RealFile):
    """A file read with direct I/O, in whole blocks and into page-aligned memory."""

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
    """An operating system directory. If missing, it is created and its parent is synced."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        if not folder.is_dir():
            folder.mkdir(mode=0o700, parents=True)
            synchronize_folder(folder.parent)

    def create(self, name: str) -> RealFile:
        """Create a file that only this user can access."""
        return RealFile(os.open(self._folder / name, os.O_RDWR | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600))

    def open(self, name: str) -> RealFile:
        """Open an existing file."""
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

    def remove(self, name: str) -> None:
        """Unlink."""
        os.unlink(self._folder / name)

    def synchronize_names(self) -> None:
        """Call fsync on the folder."""
        synchronize_folder(self._folder)

    def free_bytes(self) -> int:
        """Return the free space from statvfs."""
        return free_bytes(self._folder)


def free_bytes(folder: Path) -> int:
    """Return the free bytes available to an unprivileged process on the disk of `folder`."""
    status = os.statvfs(folder)
    return status.f_bavail * status.f_frsize


def total_bytes(folder: Path) -> int:
    """Return the size in bytes of the disk of `folder`."""
    status = os.statvfs(folder)
    return status.f_blocks * status.f_frsize


def synchronize_folder(folder: Path) -> None:
    """Make a directory's entries durable."""
    descriptor = os.open(folder, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        system_calls.synchronize(descriptor)
    finally:
        os.close(descriptor)


def replace_file(path: Path, content: bytes) -> None:
    """Create or replace a small file atomically and durably."""
    draft = path.with_name(f"{path.name}.draft")
    with draft.open("wb") as file:
        file.write(content)
        file.flush()
        system_calls.synchronize(file.fileno())
    draft.replace(path)
    synchronize_folder(path.parent)
