"""Reads one shard for a backup: its state at one index, and the bodies that this state refers to.

Unlike a follower, a backup gets no later entries, so it also needs the bodies that have become dead since. An export
therefore pins the log's segments, and looks up locations in its own view of the store.
"""

from collections.abc import Iterator
from contextlib import suppress

from tallymq.proto.backup_records import Body
from tallymq.raftlog.apply.state_format import format_of
from tallymq.raftlog.errors import BodyDamaged
from tallymq.raftlog.snapshot.source import INDEXES_READ
from tallymq.raftlog.storage.keys import applied_key, decode_applied, decode_stamped, location_key, state_range_end
from tallymq.raftlog.storage.locations import Location, decode_location
from tallymq.raftlog.storage.snapshot_view import SnapshotView
from tallymq.raftlog.storage.store import Store
from tallymq.raftlog.wal.log import NodeLog
from tallymq.raftlog.wal.sparse import SPARSE_START
from tallymq.txn.model.types import View
from tallymq.txn.queries.lookup import needed_bodies

PAIRS_READ = 64
TOMBSTONES_MAX = 500_000
"""Most consecutive tombstones skipped at once. That blocks the event loop for about 80 ms, far less than an election
timeout. The limit is high because exceeding it restarts the backup."""


def body_indexes(view: View, after: int, until: int) -> Iterator[int]:
    """Yield the indexes in (`after`, `until`] whose bodies a state refers to, in order."""
    while after < until and (page := needed_bodies(view, after, INDEXES_READ, until)):
        yield from page
        after = page[-1]


class ShardExport:
    """The state after entry `index`, unaffected by later writes until `close`. Reads may raise TooManyTombstones."""

    def __init__(self, store: Store, log: NodeLog, shard: int) -> None:
        self._log = log
        self.shard = shard
        self.generation = log.durable(shard).base.generation
        self._reader = store.snapshot(state_range_end(shard, self.generation), TOMBSTONES_MAX)
        self._view = SnapshotView(self._reader, shard, self.generation)
        applied = store.get(applied_key(shard, self.generation))
        self.index = decode_applied(applied)
        self.term = log.term_at(shard, self.index) or 0
        self.stamped_ms = decode_stamped(applied)
        self.state_format = format_of(store)
        self._pin = log.flushes.pin()

    def pairs(self, after: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Yield the pairs after a key, in order."""
        while page := self._view.after(after, PAIRS_READ):
            yield from page
            after = page[-1][0]

    def body_indexes(self, after: int, until: int) -> Iterator[int]:
        """Yield the indexes in (`after`, `until`] whose bodies the state refers to, in order."""
        return body_indexes(self._view, after, until)

    def sparse_identity(self, index: int) -> bytes:
        """Return b"" for a whole entry. A sparse copy is identified by its location and its segment's random salt."""
        stored = self._reader.get(location_key(self.shard, index))
        if stored is None or (location := decode_location(stored)).start != SPARSE_START:
            return b""
        return stored + self._log.segments.salt(location.segment).to_bytes(8, "big")

    def body(self, index: int) -> Body:
        """Return a verified body. Raises BodyDamaged."""
        if stored := self._reader.get(location_key(self.shard, index)):
            with suppress(BodyDamaged):
                return self._read(index, decode_location(stored))
        # A repair may have given it a new location.
        body = self._read(index, None)
        if body.start == SPARSE_START:
            raise BodyDamaged(f"the repaired entry {index} of shard {self.shard} may lack batches of this state")
        return body

    def _read(self, index: int, location: Location | None) -> Body:
        try:
            reader = self._log.open_body(self.shard, index, location)
        except IndexError as error:
            raise BodyDamaged(str(error)) from None
        return Body(index, reader.term, reader.start, reader.read(reader.length))

    def close(self) -> None:
        """Release the view and the segments. Idempotent."""
        self._reader.close()
        self._pin.release()
