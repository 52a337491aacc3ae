"""A shard's state in a snapshot of the store."""

from tallymq.raftlog.storage.keys import state_key, state_range_end
from tallymq.raftlog.storage.store import StoreReader


class SnapshotView:
    """The state machine keys of one generation, as seen by a store reader."""

    def __init__(self, reader: StoreReader, shard: int, generation: int) -> None:
        self._reader = reader
        self._prefix = state_key(shard, generation, b"")
        self._end = state_range_end(shard, generation)

    def get(self, key: bytes) -> bytes | None:
        """Return the value of `key`, or None."""
        return self._reader.get(self._prefix + key)

    def range(self, start: bytes, end: bytes, limit: int) -> list[tuple[bytes, bytes]]:
        """Return at most `limit` pairs with start <= key < end, by ascending key."""
        return self._cut(self._reader.range(self._prefix + start, self._prefix + end, limit))

    def after(self, key: bytes, limit: int) -> list[tuple[bytes, bytes]]:
        """Return the first pairs after `key`."""
        return self._cut(self._reader.range(self._prefix + key + b"\0" * bool(key), self._end, limit))

    def _cut(self, pairs: list[tuple[bytes, bytes]]) -> list[tuple[bytes, bytes]]:
        cut = len(self._prefix)
        return [(key[cut:], value) for key, value in pairs]
