"""Copies a replica from another survivor's data directory, as a snapshot and log replication would."""

from __future__ import annotations

import secrets
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import NamedTuple

from tallymq.raftlog.apply.replica import Replica
from tallymq.raftlog.apply.state_format import check_format
from tallymq.raftlog.offline.storage import drop_other_generations, replica_of, sync, write
from tallymq.raftlog.settings import HostSettings
from tallymq.raftlog.storage import keys
from tallymq.raftlog.storage.data_directory import DataDirectory, owner_of
from tallymq.raftlog.storage.disk import RealDisk
from tallymq.raftlog.storage.rocks import RocksStore
from tallymq.raftlog.storage.store import Store
from tallymq.raftlog.wal.log import LogSettings, NodeLog
from tallymq.raftlog.wal.payloads import Base
from tallymq.txn.messages.body import needed_bodies

PAGE = 1_024
UNSYNCED_BYTES_MAX = 8 << 20


class Source(NamedTuple):
    """The open storage of a stopped node."""

    node: str
    log: NodeLog
    store: Store

    def replica(self, shard: int) -> Replica:
        """Return a shard's state."""
        return replica_of(self.log, self.store, shard)

    def position(self, shard: int) -> tuple[int, int]:
        """Return the term and index of a shard's last entry. As in an election, the highest is the most up to date."""
        state = self.log.shard_state(shard)
        return state.last_term, state.last_index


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
    """Bring a shard up to a more recent replica. The old state stays in use until the new one is complete."""
    if other.replica(shard).applied_index > own.replica(shard).applied_index:
        drop_other_generations(own.store, own.replica(shard))
        _copy_bodies(own, other, shard)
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
    for index in range(own.replica(shard).applied_index + 1, other.log.shard_state(shard).last_index + 1):
        term, own_term = other.log.term_at(shard, index) or 0, own.log.term_at(shard, index)
        if own_term == term:
            continue
        if own_term is not None:
            own.log.append_truncate(shard, index)
        payload = other.log.read_entry(shard, index)
        own.log.append_entry(shard, index, term, (payload,))
        unsynced_bytes += len(payload)
        if unsynced_bytes >= UNSYNCED_BYTES_MAX:
            sync(own.log)
            unsynced_bytes = 0
    sync(own.log)
