"""Copies a replica from another survivor's data directory, as a snapshot and log replication would."""

import secrets
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from tallymq.raftlog.apply.replica import Replica
from tallymq.raftlog.apply.state_format import check_format
from tallymq.raftlog.errors import BodyDamaged
from tallymq.raftlog.offline.storage import drop_other_generations, replica_of, sync, write
from tallymq.raftlog.settings import HostSettings
from tallymq.raftlog.storage import keys
from tallymq.raftlog.storage.data_directory import DataDirectory, owner_of
from tallymq.raftlog.storage.disk import RealDisk
from tallymq.raftlog.storage.rocks import RocksStore
from tallymq.raftlog.storage.store import Store
from tallymq.raftlog.wal.dropped_entries import DroppedEntries, load_dropped
from tallymq.raftlog.wal.log import LogSettings, NodeLog
from tallymq.raftlog.wal.payloads import Base, has_lost
from tallymq.txn.messages.body import needed_bodies

PAGE = 1_024
UNSYNCED_BYTES_MAX = 8 << 20


class Source:
    """The open storage of a stopped node. A shard's entries include those that a reset dropped from its log."""

    def __init__(self, node: str, log: NodeLog, store: Store) -> None:
        self.node, self.log, self.store = node, log, store
        self._dropped: dict[int, DroppedEntries] = {}
        for shard in range(log.shard_count):
            dropped = self._readable_dropped(shard)
            if dropped.position > self.position(shard):
                self._dropped[shard] = dropped

    def _readable_dropped(self, shard: int) -> DroppedEntries:
        state = self.log.shard_state(shard)
        if not has_lost(state.storage_id):
            return DroppedEntries(0, 0, [])
        applied = max(self.replica(shard).applied_index, state.base_index)
        dropped = load_dropped(self.store, shard, state.storage_id, applied, self.log.term_at(shard, applied) or 0)
        for count, location in enumerate(dropped.locations):
            try:
                self.log.open_body(shard, applied + 1 + count, location).read(location.length)
            except BodyDamaged:
                return dropped._replace(locations=dropped.locations[:count])
        return dropped

    def replica(self, shard: int) -> Replica:
        """Return a shard's state."""
        return replica_of(self.log, self.store, shard)

    def position(self, shard: int) -> tuple[int, int]:
        """Return the term and index of a shard's last entry. As in an election, the highest is the most up to date."""
        if shard in self._dropped:
            return self._dropped[shard].position
        state = self.log.shard_state(shard)
        return state.last_term, state.last_index

    def last_index(self, shard: int) -> int:
        """Return the index of a shard's last entry."""
        return self.position(shard)[1]

    def term_of(self, shard: int, index: int) -> int:
        """Return the term of an unapplied entry."""
        if shard in self._dropped:
            return self._dropped[shard].location_of(index).term
        return self.log.term_at(shard, index) or 0

    def read_entry(self, shard: int, index: int) -> bytes:
        """Return the payload of an unapplied entry."""
        if shard in self._dropped:
            location = self._dropped[shard].location_of(index)
            return self.log.open_body(shard, index, location).read(location.length)
        return self.log.read_entry(shard, index)


@contextmanager
def open_source(folder: Path, settings: HostSettings) -> Iterator[Source]:
    """Open the data directory of another node of the same cluster. Raises RaftLogError."""
    node, bootstrap_members = owner_of(folder)
    with ExitStack() as stack:
        directory = DataDirectory(
            folder,
            node=node,
            cluster=settings.cluster,
            shard_count=settings.shard_count,
            replication_factor=settings.replication_factor,
            bootstrap_members=bootstrap_members,
        )
        stack.callback(directory.close)
        store = RocksStore(directory.state_folder, create=False)
        stack.callback(store.close)
        check_format(store)
        log_settings = LogSettings(
            segment_bytes=settings.segment_bytes, draw_salt=lambda: secrets.randbits(64), salvages=True
        )
        log = NodeLog.open(RealDisk(directory.log_folder), store, log_settings)
        stack.callback(log.close)
        yield Source(node, log, store)


def catch_up(own: Source, other: Source, shard: int) -> None:
    """Bring a shard up to its most recent replica. The old state stays in use until the new one is complete.

    If `other` is `own`, this returns the dropped entries to the log.
    """
    if other.replica(shard).applied_index > own.replica(shard).applied_index:
        drop_other_generations(own.store, own.replica(shard))
        try:
            _copy_bodies(own, other, shard)
        except BodyDamaged as error:
            raise BodyDamaged(
                f"The data directory of {other.node} cannot be merged: {error}. Run the command again without it."
            ) from error
        _copy_state(own, other, shard)
    _copy_entries(own, other, shard)


def _copy_bodies(own: Source, other: Source, shard: int) -> None:
    view, after = other.replica(shard).view, own.replica(shard).applied_index
    while indexes := needed_bodies(view, after, PAGE):
        copies, unsynced_bytes = [], 0
        for after in indexes:
            body = other.log.open_body(shard, after)
            copies.append(own.log.append_body_copy(shard, after, body.term, body.start, body.read(body.length)))
            unsynced_bytes += body.length
            if unsynced_bytes >= UNSYNCED_BYTES_MAX:
                break
        sync(own.log)
        write(own.store, [copy.pair() for copy in copies])


def _copy_state(own: Source, other: Source, shard: int) -> None:
    replica, generation = other.replica(shard), own.replica(shard).generation + 1
    start, end = keys.state_range(shard, replica.generation, replica.generation)
    prefix = keys.state_key(shard, generation, b"")
    while page := other.store.range(start, end, PAGE):
        write(own.store, [(prefix + key[len(prefix) :], value) for key, value in page])
        start = page[-1][0] + b"\0"
    index = replica.applied_index
    write(own.store, [(keys.applied_key(shard, generation), keys.encode_applied(index, replica.stamped_ms))])
    own.store.flush()
    own.log.append_base(shard, Base(index, other.log.term_at(shard, index) or 0, generation))
    sync(own.log)


def _copy_entries(own: Source, other: Source, shard: int) -> None:
    unsynced_bytes = 0
    for index in range(own.replica(shard).applied_index + 1, other.last_index(shard) + 1):
        term, own_term = other.term_of(shard, index), own.log.term_at(shard, index)
        if own_term == term:
            continue
        if own_term is not None:
            own.log.append_truncate(shard, index)
        payload = other.read_entry(shard, index)
        own.log.append_entry(shard, index, term, (payload,))
        unsynced_bytes += len(payload)
        if unsynced_bytes >= UNSYNCED_BYTES_MAX:
            sync(own.log)
            unsynced_bytes = 0
    sync(own.log)
