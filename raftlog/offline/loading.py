"""Fills a new node's store and log with the shards of a backup. `epoch.begin_epoch` then makes them usable."""

from collections.abc import Iterable

from tallymq.proto.backup_records import decode_bodies, decode_pairs
from tallymq.raftlog.node.opening import Opened
from tallymq.raftlog.offline.storage import replica_of, sync, write
from tallymq.raftlog.snapshot.export import body_indexes
from tallymq.raftlog.storage.keys import applied_key, encode_applied, state_key


def load_state(opened: Opened, shard: int, index: int, stamped_ms: int, chunks: Iterable[bytes]) -> None:
    """Store a shard's state after entry `index`. Raises ValueError for a malformed chunk."""
    prefix = state_key(shard, 0, b"")
    for chunk in chunks:
        write(opened.store, [(prefix + key, value) for key, value in decode_pairs(chunk)])
    write(opened.store, [(applied_key(shard), encode_applied(index, stamped_ms))])


def load_bodies(opened: Opened, shard: int, chunks: Iterable[bytes]) -> None:
    """Store a shard's bodies. Raises ValueError unless they are exactly those that its loaded state refers to."""
    replica = replica_of(opened.log, opened.store, shard)
    needed = body_indexes(replica.view, 0, replica.applied_index)
    for chunk in chunks:
        copies = []
        for body in decode_bodies(chunk):
            if body.entry != next(needed, None):
                raise ValueError(f"the bodies do not match the state at entry {body.entry}")
            copies.append(opened.log.append_body_copy(shard, *body))
        sync(opened.log)
        write(opened.store, [copy.pair() for copy in copies])
    if missing := next(needed, None):
        raise ValueError(f"the body of entry {missing} is missing")
