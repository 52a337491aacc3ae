"""An in-memory disk on which a power cut keeps, drops or tears each unsynced write."""

import errno
from collections.abc import Callable, Sequence
from random import Random

SECTOR_BYTES = 512
UNBOUNDED = 1 << 40
"""The capacity of a disk that is never full."""


class Content:
    """A file's contents: the bytes that reads return, the durable bytes, and the pending writes."""

    def __init__(self, data: bytes = b"") -> None:
        self.data = bytearray(data)
        self.synced = bytearray(data)
        self.pending: list[tuple[int, bytes]] = []

    def write(self, offset: int, data: bytes) -> None:
        overwrite(self.data, offset, data)
        self.pending.append((offset, data))

    def resize(self, length: int) -> None:
        _resize(self.data, length)
        # Treat the length as durable at once: it is metadata, which a journaling file system may persist early.
        _resize(self.synced, length)

    def synchronize(self) -> None:
        self.synced = bytearray(self.data)
        self.pending.clear()

    def after_power_cut(self, random: Random) -> Content:
        """Return the contents that survive a power cut."""
        data = bytearray(self.synced)
        for offset, written in self.pending:
            fate = random.randrange(3)
            if fate == 0:
                continue
            for start in range(0, len(written), SECTOR_BYTES):
                if fate == 1 or random.random() < 0.5:
                    overwrite(data, offset + start, written[start : start + SECTOR_BYTES])
        return type(self)(bytes(data))


def overwrite(data: bytearray, offset: int, written: bytes) -> None:
    if offset + len(written) > len(data):
        _resize(data, offset + len(written))
    data[offset : offset + len(written)] = written


def _resize(data: bytearray, length: int) -> None:
    del data[length:]
    data.extend(bytes(length - len(data)))


class MemoryFile:
    """A `DiskFile` of a `MemoryDisk`."""

    def __init__(self, disk: MemoryDisk, content: Content) -> None:
        self._disk = disk
        self._content = content

    def write(self, offset: int, pieces: Sequence[bytes], uncached: Sequence[range] = ()) -> None:
        data = b"".join(pieces)
        self._disk.before("write")
        missing = self._disk.missing(len(self._content.data), offset + len(data))
        if missing:
            # Like the kernel, write part of the data before reporting a full disk.
            self._content.write(offset, data[: max(len(data) - missing, 0)])
            raise OSError(errno.ENOSPC, "No space left on device")
        self._content.write(offset, data)
        self._disk.after("write")

    def read(self, offset: int, length: int) -> bytes:
        return bytes(self._content.data[offset : offset + length])

    def synchronize(self) -> None:
        self._disk.before("synchronize")
        self._content.synchronize()
        self._disk.after("synchronize")

    def allocate(self, length: int) -> None:
        self._disk.before("allocate")
        if length > len(self._content.data):
            if self._disk.missing(len(self._content.data), length):
                raise OSError(errno.ENOSPC, "No space left on device")
            self._content.resize(length)

    def truncate(self, length: int) -> None:
        self._disk.before("truncate")
        self._content.resize(length)

    def length(self) -> int:
        return len(self._content.data)

    def close(self) -> None:
        pass


class MemoryDisk:
    """A `Disk`. `before` and `after` are called around each operation: a test may raise there, or count.

    `capacity` in bytes bounds the sum of all files' lengths.
    """

    def __init__(self, files: dict[str, Content] | None = None, capacity: int = UNBOUNDED) -> None:
        self.files: dict[str, Content] = files if files is not None else {}
        self.capacity = capacity
        self.before: Callable[[str], None] = lambda operation: None
        self.after: Callable[[str], None] = lambda operation: None
        self._synced_names = dict(self.files)
        self._name_operations: list[Callable[[dict[str, Content]], None]] = []

    def create(self, name: str) -> MemoryFile:
        self.before("create")
        if name in self.files:
            raise FileExistsError(errno.EEXIST, "File exists", name)
        content = self.content()
        self._do(lambda names: names.__setitem__(name, content))
        self.after("create")
        return self.file(content)

    def open(self, name: str) -> MemoryFile:
        if name not in self.files:
            raise FileNotFoundError(errno.ENOENT, "No such file", name)
        return self.file(self.files[name])

    def open_past_cache(self, name: str) -> MemoryFile:
        return self.open(name)

    def content(self) -> Content:
        """Return the bytes of a new file."""
        return Content()

    def file(self, content: Content) -> MemoryFile:
        """Return a handle on a file's bytes."""
        return MemoryFile(self, content)

    def names(self) -> list[str]:
        return sorted(self.files)

    def segment_names(self) -> list[str]:
        """Return the names of the log's segments, oldest first."""
        return [name for name in self.names() if name.endswith(".segment")]

    def remove(self, name: str) -> None:
        self.before("remove")
        self._do(lambda names: names.pop(name))
        self.after("remove")

    def synchronize_names(self) -> None:
        self.before("synchronize_names")
        self._synced_names = dict(self.files)
        self._name_operations.clear()
        self.after("synchronize_names")

    def used_bytes(self) -> int:
        return sum(len(content.data) for content in self.files.values())

    def free_bytes(self) -> int:
        return UNBOUNDED if self.capacity == UNBOUNDED else self.capacity - self.used_bytes()

    def missing(self, length: int, wanted: int) -> int:
        """Return how many more free bytes a file of `length` needs in order to grow to `wanted`."""
        if wanted <= length or self.capacity == UNBOUNDED:
            return 0
        return max(wanted - length - self.free_bytes(), 0)

    def _do(self, operation: Callable[[dict[str, Content]], None]) -> None:
        operation(self.files)
        self._name_operations.append(operation)

    def power_cut(self, random: Random) -> MemoryDisk:
        """Return the disk after a power cut. A prefix of the unsynced directory operations survives."""
        names = dict(self._synced_names)
        for operation in self._name_operations[: random.randint(0, len(self._name_operations))]:
            operation(names)
        return MemoryDisk({name: content.after_power_cut(random) for name, content in names.items()}, self.capacity)

    def killed(self) -> MemoryDisk:
        """Return the disk after a process crash, which all writes survive."""
        return MemoryDisk({name: Content(bytes(content.data)) for name, content in self.files.items()}, self.capacity)
