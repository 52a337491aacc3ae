"""A disk and a store that fail as real ones do.

A power cut keeps, drops or tears (at sectors of 512 bytes) each write that was not synced; a killed process leaves all
it wrote in the page cache, where a later power cut may still take it. A failed sync may throw pages away that reads go
on showing. The store keeps a prefix of its batches, at least up to its last completed flush, as RocksDB does.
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
"""Called before and after whatever becomes durable or leaves the node; may end the process there."""


class SimulatedContent(Content):
    """Bytes of which a sync writes what is pending, and not what a failed sync made the kernel forget."""

    def __init__(self, data: bytes = b"") -> None:
        super().__init__(data)
        self.bad_blocks: set[int] = set()

    def after_power_cut(self, random: Random) -> "SimulatedContent":
        found = super().after_power_cut(random)
        assert isinstance(found, SimulatedContent)
        found.bad_blocks = set(self.bad_blocks)
        return found

    def synchronize(self) -> None:
        for offset, data in self.pending:
            overwrite(self.synced, offset, data)
        self.pending.clear()

    def forget_dirty(self, chance: Random) -> None:
        """Lose pages as a failed sync does: reads show them, no later sync writes them."""
        self.pending = [write for write in self.pending if chance.random() < 0.5]

    def damage(self, change: Callable[[bytearray], None]) -> None:
        """Change what is on stable storage behind the back of whoever wrote it."""
        change(self.synced)
        self.data = bytearray(self.synced)
        self.pending.clear()


class SimulatedFile(MemoryFile):
    """A `DiskFile` of a `SimulatedDisk`."""

    _disk: "SimulatedDisk"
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
    """A `Disk` of one node. What survives the node's process is here; `point` is of the process."""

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
        """Become what is found when the power is back."""
        self._become(self.power_cut(self.chance))

    def wipe(self) -> None:
        """Lose everything."""
        self._become(MemoryDisk())

    def _become(self, found: MemoryDisk) -> None:
        self.files, self._synced_names = found.files, dict(found.files)
        self._name_operations.clear()


class SimulatedStore(MemoryStore):
    """A store that survives its process; `undone` after a crash it is what a prefix of its batches left."""

    def __init__(self) -> None:
        super().__init__()
        self.point: Point = lambda what: None
        self.stalled = False
        self.is_full = False
        self._took_no_flush = False
        self._undo: list[list[Pair]] = []

    def write(self, pairs: Iterable[Pair]) -> bool:
        # RocksDB takes writes into memory on a full disk too, until a flush fails; then none until there is room.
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
        """How many batches a crash may take back."""
        return len(self._undo)

    def flushed(self, batches: int) -> None:
        """A flush of so many of the oldest unflushed batches is complete. Raises StoreFull: there was no room."""
        self.point("before flush")
        self._took_no_flush = self.is_full
        if self.is_full:
            raise StoreFull("The disk is full: the store could not flush.")
        del self._undo[:batches]
        self.point("after flush")

    def crash(self, chance: Random) -> None:
        """Become what a crash leaves: some of the newest batches are gone."""
        kept = chance.randint(0, len(self._undo))
        for before in reversed(self._undo[kept:]):
            super().write(reversed(before))
        # What survived is in the files of the store now.
        self._undo.clear()
        self._took_no_flush = False

    def wipe(self) -> None:
        """Lose everything."""
        super().write([(key, None) for key, _ in self.pairs()])
        self._undo.clear()
