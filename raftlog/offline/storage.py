"""Blocking writes to the log and the store of a stopped node."""

from collections.abc import Sequence

from tallymq.raftlog.apply.replica import Replica
from tallymq.raftlog.snapshot.stage import sweep
from tallymq.raftlog.storage.store import Pair, Store, despite_stalls
from tallymq.raftlog.wal.log import NodeLog


def write(store: Store, pairs: Sequence[Pair]) -> None:
    """Write pairs atomically. They are durable after the next flush."""
    despite_stalls(store, lambda: store.write(pairs))


def sync(log: NodeLog) -> None:
    """Make all appended records durable."""
    if (written := log.write_group_commit()) is not None:
        log.sync()
        log.note_synced(written)


def checkpoint(log: NodeLog, store: Store) -> None:
    """Make the log and the store durable, so that a start need not read the records up to here."""
    sync(log)
    write(store, log.checkpoint_pairs({}))
    store.flush()
    log.flushes.completed()


def replica_of(log: NodeLog, store: Store, shard: int) -> Replica:
    """Return a shard's current state."""
    return Replica(shard, store, log, generation=log.shard_state(shard).generation)


def drop_other_generations(store: Store, replica: Replica) -> None:
    """Delete a shard's replaced states and unfinished snapshots."""
    despite_stalls(store, lambda: sweep(store, replica.shard, replica.generation, replica.applied_index))
