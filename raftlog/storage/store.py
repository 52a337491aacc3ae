"""The store interface: a sorted map of bytes, written in batches."""

from collections.abc import Callable, Iterable
from typing import Protocol

from tallymq.raftlog.errors import StoreFailed

ATTEMPTS_MAX = 100

Pair = tuple[bytes, bytes | None]
"""A key and its new value; None deletes the key."""


class StoreReader(Protocol):
    """A snapshot of the store, unaffected by later writes. Reads may raise TooManyTombstones."""

    def get(self, key: bytes) -> bytes | None:
        """Return the value of `key`, or None."""

    def range(self, start: bytes, end: bytes, limit: int) -> list[tuple[bytes, bytes]]:
        """Return at most `limit` pairs with start <= key < end, by ascending key."""

    def close(self) -> None:
        """Release the snapshot, so that the store can drop overwritten values. Idempotent."""


class Store(Protocol):
    """A sorted map of bytes to bytes.

    After a crash it holds a prefix of the accepted writes, including all before the last completed `flush`.
    """

    def get(self, key: bytes) -> bytes | None:
        """Return the value of `key`, or None."""

    def range(self, start: bytes, end: bytes, limit: int, tombstones_max: int = 0) -> list[tuple[bytes, bytes]]:
        """Return at most `limit` pairs with start <= key < end, by ascending key.

        Raises TooManyTombstones on meeting more than `tombstones_max` consecutive tombstones. 0 means no limit.
        """

    def write(self, pairs: Iterable[Pair]) -> bool:
        """Write the pairs atomically; later ones win. If stalled, write nothing and return False: retry later."""

    def delete_range(self, start: bytes, end: bytes) -> bool:
        """Atomically delete all keys with start <= key < end. Returns False if stalled, like `write`."""

    def snapshot(self, end: bytes, tombstones_max: int = 0) -> StoreReader:
        """Return a snapshot of all keys before `end`. The caller must close it.

        `tombstones_max` applies to every read, as in `range`. Tombstones at or after `end` do not count.
        """

    def flush(self) -> None:
        """Block until everything written before the call is on stable storage; called from a thread."""

    def close(self) -> None:
        """Close; idempotent."""


def despite_stalls(store: Store, attempt: Callable[[], bool]) -> None:
    """Repeat a write until the store accepts it. Blocks. Raises StoreFailed."""
    for _ in range(ATTEMPTS_MAX):
        if attempt():
            return
        # A flush waits for the end of a write stall.
        store.flush()
    raise StoreFailed("The store accepts no writes.")
