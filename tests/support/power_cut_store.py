"""A store in memory that, at a power cut, keeps a prefix of what was written since its last flush, as RocksDB does."""

from collections.abc import Callable, Iterable
from random import Random

from tallymq.raftlog.storage.store import Pair
from tests.support.memory_store import MemoryStore


class PowerCutStore(MemoryStore):
    """While `stalled` is set, every write is rejected, as in a RocksDB write stall."""

    def __init__(self, pairs: Iterable[tuple[bytes, bytes]] = ()) -> None:
        super().__init__(pairs)
        self.stalled = False
        self._flushed = tuple(self.pairs())
        self._batches: list[tuple[Pair, ...]] = []

    def write(self, pairs: Iterable[Pair]) -> bool:
        if self.stalled:
            return False
        batch = tuple(pairs)
        self._batches.append(batch)
        return super().write(batch)

    def flush(self) -> None:
        self._flushed = tuple(self.pairs())
        self._batches.clear()

    def power_cut(self, random: Random) -> PowerCutStore:
        """Return the store after a power cut."""
        return self.at_batch(random.randint(0, len(self._batches)))

    def at_batch(self, count: int) -> PowerCutStore:
        """Return the store with only the first `count` batches written since the last flush."""
        found = MemoryStore(self._flushed)
        for batch in self._batches[:count]:
            found.write(batch)
        return PowerCutStore(found.pairs())


class CountingStore(PowerCutStore):
    """Calls `before` and `after` around every write and flush, as `MemoryDisk` does."""

    def __init__(self, pairs: Iterable[tuple[bytes, bytes]] = ()) -> None:
        super().__init__(pairs)
        self.before: Callable[[str], None] = lambda operation: None
        self.after: Callable[[str], None] = lambda operation: None

    def write(self, pairs: Iterable[Pair]) -> bool:
        self.before("store write")
        written = super().write(pairs)
        self.after("store write")
        return written

    def flush(self) -> None:
        self.before("store flush")
        super().flush()
        self.after("store flush")
