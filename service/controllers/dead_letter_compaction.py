"""Copies the records of dead letters into small Raft entries of their own.

The log keeps an entry's bodies as a whole. Without a copy, one dead letter in each entry would keep every segment.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

import google_crc32c

from tallymq.proto.slices import Sliced
from tallymq.raftlog.errors import RaftLogError
from tallymq.raftlog.node.proposal_future import outcome_of
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.host import Shard
from tallymq.service.core.upgrade import enable_version
from tallymq.txn.consumption.dead_letter import runs_of
from tallymq.txn.model import bits
from tallymq.txn.model.answers import GroupPosition
from tallymq.txn.model.commands import CompactDeadLetters
from tallymq.txn.model.state import DeadState
from tallymq.txn.model.types import MACHINE_VERSION_12, Batch
from tallymq.txn.queries import lookup

RUNS_MAX, BYTES_MAX = 256, 256 << 10
"""Per command. A larger run goes alone."""

Run = tuple[int, int, bytes]
"""The first offset, the number of records, and the records."""


async def compact(cluster: Cluster, shard: Shard, position: GroupPosition, states: Sequence[DeadState]) -> None:
    """Compact those of a group's dead letters that their queue no longer has. Raises Refused."""
    queue = lookup.queue(shard.view, position.topic, position.queue) if shard.is_leader else None
    until = 0 if queue is None or queue.dropping else queue.first_offset
    wanted = [dead for dead in states if not dead.is_compacted and dead.first_offset < until]
    if not wanted or not await enable_version(cluster, shard, MACHINE_VERSION_12):
        return
    runs, size = list[Run](), 0
    try:
        for dead in wanted:
            await cluster.query_slice.pause()
            batch = Sliced(shard.read(dead.entry.source.reference))
            for offset, record, count in runs_of(dead):
                records = batch.cut(bits.full(count) << record)
                if runs and (len(runs) == RUNS_MAX or size + len(records) > BYTES_MAX):
                    await _store(cluster, shard, position, runs)
                    runs, size = [], 0
                runs.append((offset, count, records))
                size += len(records)
        await _store(cluster, shard, position, runs)
    except RaftLogError as error:
        raise cluster.error_of(shard, error) from error


async def _store(cluster: Cluster, shard: Shard, position: GroupPosition, runs: Sequence[Run]) -> None:
    """Propose one command, then pause for as long as that took."""
    topic, queue, began_s = position.topic, position.queue, asyncio.get_running_loop().time()
    batches = [
        Batch(topic, queue, 0, count, 0, len(records), google_crc32c.value(records)) for _, count, records in runs
    ]
    offsets = tuple([offset for offset, _, _ in runs])
    command = CompactDeadLetters(position.group, topic, position.topic_id, queue, offsets, tuple(batches))
    await outcome_of(cluster.propose(shard, command, [records for _, _, records in runs]))
    await asyncio.sleep(asyncio.get_running_loop().time() - began_s)
