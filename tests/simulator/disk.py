"""A disk and a store with realistic failures.

A power cut keeps, drops or tears (at 512-byte sectors) each unsynced write. A killed process leaves its writes in the
page cache, where a later power cut may still lose them. A failed sync may discard pages that reads continue to return.
Like RocksDB, the store keeps a prefix of its batches that includes its last completed flush.
"""

import errno
from collections.abc import Callable, Iterable
from random import Random

from tallymq.raftlog.errors import StoreFull
from tallymq.raftlog.storage.store import Pair
from tallymq.raftlog.wal.records import BLOCK_BYTES
from tests.support.memory_disk import Content, MemoryDisk, MemoryFile, overwrite
from tests.support.memory_store import MemoryStore

Point = Callable[[str], None]
"""A crash point, called before and after data becomes durable or leaves the node."""


class SimulatedContent(Content):
    """File contents for which a sync persists pending writes, except those that a failed sync discarded."""

    def __init__(self, data: bytes = b"") -> None:
        super().__init__(data)
        self.bad_blocks: set[int] = set()
        self.corrupt_blocks: set[int] = set()

    def after_power_cut(self, random: Random) -> SimulatedContent:
        found = super().after_power_cut(random)
        assert isinstance(found, SimulatedContent)
        found.bad_blocks = set(self.bad_blocks)
        found.corrupt_blocks = set(self.corrupt_blocks)
        return found

    def synchronize(self) -> None:
        for offset, data in self.pending:
            overwrite(self.synced, offset, data)
        self.pending.clear()

    def forget_dirty(self, chance: Random) -> None:
        """Lose pages as a failed sync does: reads show them, no later sync writes them."""
        self.pending = [write for write in self.pending if chance.random() < 0.5]

    def damage(self, change: Callable[[bytearray], None]) -> None:
        """Corrupt the durable bytes without the writer's knowledge."""
        before = bytes(self.synced)
        change(self.synced)
        for block in range(0, len(before), BLOCK_BYTES):
            if before[block : block + BLOCK_BYTES] != self.synced[block : block + BLOCK_BYTES]:
                self.corrupt_blocks.add(block)
        self.data = bytearray(self.synced)
        self.pending.clear()

    def is_damaged(self, start: int, end: int) -> bool:
        """Return whether a fault has corrupted a block in this range or made one unreadable."""
        return any(block < end and start < block + BLOCK_BYTES for block in self.bad_blocks | self.corrupt_blocks)


class SimulatedFile(MemoryFile):
    """A `DiskFile` of a `SimulatedDisk`."""

    _disk: SimulatedDisk
    _content: SimulatedContent

    def read(self, offset: int, length: int) -> bytes:
        data = super().read(offset, length)
        if any(bad < offset + len(data) and offset < bad + BLOCK_BYTES for bad in self._content.bad_blocks):
            raise OSError(errno.EIO, "Input/output error")
        return data

    def synchronize(self) -> None:
        disk = self._disk
        if not disk.failing_syncs and not disk.is_lying:
            super().synchronize()
            return
        disk.before("synchronize")
        if disk.failing_syncs:
            disk.failing_syncs -= 1
            self._content.forget_dirty(disk.chance)
            raise OSError(errno.EIO, "Input/output error")
        disk.after("synchronize")


class SimulatedDisk(MemoryDisk):
    """A node's `Disk`. It outlives the node's process, whereas `point` belongs to the current process."""

    def __init__(self, chance: Random) -> None:
        super().__init__()
        self.chance = chance
        self.failing_syncs = 0
        self.is_lying = False
        self.point: Point = lambda what: None
        self.before = lambda operation: self.point(f"before {operation}")
        self.after = lambda operation: self.point(f"after {operation}")

    def content(self) -> SimulatedContent:
        return SimulatedContent()

    def file(self, content: Content) -> SimulatedFile:
        return SimulatedFile(self, content)

    def synchronize_names(self) -> None:
        if not self.is_lying:
            super().synchronize_names()
            return
        self.before("synchronize_names")
        self.after("synchronize_names")

    def lose_power(self) -> None:
        """Replace the contents with what survives a power cut."""
        self._become(self.power_cut(self.chance))

    def lose_file(self, name: str) -> None:
        """Remove a file for good, without the writer's knowledge."""
        self._become(MemoryDisk({each: content for each, content in self.files.items() if each != name}))

    def wipe(self) -> None:
        """Lose everything."""
        self._become(MemoryDisk())

    def _become(self, found: MemoryDisk) -> None:
        self.files, self._synced_names = found.files, dict(found.files)
        self._name_operations.clear()


class SimulatedStore(MemoryStore):
    """A store that outlives its process. A crash leaves a prefix of its batches."""

    def __init__(self) -> None:
        super().__init__()
        self.point: Point = lambda what: None
        self.stalled = False
        self.is_full = False
        self._took_no_flush = False
        self._undo: list[list[Pair]] = []

    def write(self, pairs: Iterable[Pair]) -> bool:
        # On a full disk RocksDB accepts writes into memory until a flush fails, then rejects them until space is freed.
        if self.stalled or (self.is_full and self._took_no_flush):
            return False
        self.point("before store write")
        batch = list(pairs)
        self._undo.append([(key, self.get(key)) for key, _ in batch])
        super().write(batch)
        self.point("after store write")
        return True

    @property
    def unflushed(self) -> int:
        """The number of batches that a crash may lose."""
        return len(self._undo)

    def flush(self) -> None:
        """Flush at once, as a start does. Like RocksDB, this waits for the end of a stall."""
        self.stalled = False
        self.flushed(self.unflushed)

    def flushed(self, batches: int) -> None:
        """Complete a flush of the oldest `batches` unflushed batches. Raises StoreFull if the disk is full."""
        self.point("before flush")
        self._took_no_flush = self.is_full
        if self.is_full:
            raise StoreFull("The disk is full: the store could not flush.")
        del self._undo[:batches]
        self.point("after flush")

    def crash(self, chance: Random) -> None:
        """Undo a random number of the newest unflushed batches."""
        kept = chance.randint(0, len(self._undo))
        for before in reversed(self._undo[kept:]):
            super().write(reversed(before))
        # The surviving batches are now durable.
        self._undo.clear()
        self._took_no_flush = False

    def wipe(self) -> None:
        """Lose everything."""
        super().write([(key, None) for key, _ in self.pairs()])
        self._undo.clear()
