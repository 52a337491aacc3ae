"""An in-memory `Store` for tests and the simulator."""

from bisect import bisect_left, insort
from collections.abc import Iterable, Sequence

from tallymq.raftlog.storage.store import Pair, StoreReader


class MemoryStore:
    """A store that is lost when the process ends."""

    def __init__(self, pairs: Iterable[tuple[bytes, bytes]] = ()) -> None:
        self._values: dict[bytes, bytes] = dict(pairs)
        self._keys: list[bytes] = sorted(self._values)

    def get(self, key: bytes) -> bytes | None:
        """Look the key up."""
        return self._values.get(key)

    def range(self, start: bytes, end: bytes, limit: int, tombstones_max: int = 0) -> list[tuple[bytes, bytes]]:
        """Slice the sorted keys. There are no tombstones."""
        first = bisect_left(self._keys, start)
        last = min(bisect_left(self._keys, end, first), first + max(limit, 0)) if start < end else first
        return [(key, self._values[key]) for key in self._keys[first:last]]

    def write(self, pairs: Iterable[Pair]) -> bool:
        """Write at once; never stalled."""
        for key, value in pairs:
            if value is None:
                self._delete(key)
            else:
                if key not in self._values:
                    insort(self._keys, key)
                self._values[key] = value
        return True

    def delete_range(self, start: bytes, end: bytes) -> bool:
        """Delete the keys individually, in one batch."""
        return self.write([(key, None) for key, _ in self.range(start, end, len(self._keys))])

    def snapshot(self, end: bytes, tombstones_max: int = 0) -> StoreReader:
        """Copy all pairs before `end`."""
        return MemoryStore(self.range(b"", end, len(self._keys)))

    def _delete(self, key: bytes) -> None:
        if self._values.pop(key, None) is not None:
            del self._keys[bisect_left(self._keys, key)]

    def flush(self) -> None:
        """Nothing to do."""

    def close(self) -> None:
        """Nothing to release."""

    def pairs(self) -> Sequence[tuple[bytes, bytes]]:
        """Return everything, by ascending key."""
        return [(key, self._values[key]) for key in self._keys]
