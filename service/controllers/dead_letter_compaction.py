"""Copies the records of dead letters into small Raft entries of their own.

The log keeps an entry's bodies as a whole. Without a copy, one dead letter in each entry would keep every segment.
"""

import asyncio
from collections.abc import Sequence
from typing import NamedTuple

import google_crc32c

from tallymq.proto.slices import Sliced
from tallymq.raftlog.errors import RaftLogError
from tallymq.raftlog.node.proposal_future import outcome_of
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.host import Shard
from tallymq.txn.consumption.dead_letter import spans_of
from tallymq.txn.model import bits
from tallymq.txn.model.answers import GroupPosition
from tallymq.txn.model.commands import CompactDeadLetters
from tallymq.txn.model.state import DeadState
from tallymq.txn.model.types import Batch
from tallymq.txn.queries import lookup

SPANS_MAX = 256
BYTES_MAX = 256 << 10
"""The limits of one command. A larger span goes alone."""


class Span(NamedTuple):
    """Dead letters with consecutive offsets and consecutive records, which become one batch of the copy."""

    first_offset: int
    record_count: int
    records: bytes


async def compact(cluster: Cluster, shard: Shard, position: GroupPosition, states: Sequence[DeadState]) -> None:
    """Compact those of a group's dead letters that their queue no longer has. Raises Refused."""
    queue = lookup.queue(shard.view, position.topic, position.queue) if shard.is_leader else None
    if queue is None or queue.dropping:
        return
    # While the queue has a message, it keeps the original entry anyway, and a copy would only take more space.
    wanted = [dead for dead in states if not dead.is_compacted and dead.first_offset < queue.first_offset]
    if not wanted:
        return
    spans: list[Span] = []
    size_bytes = 0
    try:
        for dead in wanted:
            await cluster.query_slice.pause()
            batch = Sliced(shard.read(dead.entry.source.reference))
            for first_offset, first_record, count in spans_of(dead):
                records = batch.cut(bits.full(count) << first_record)
                if spans and (len(spans) == SPANS_MAX or size_bytes + len(records) > BYTES_MAX):
                    await _store(cluster, shard, position, spans)
                    spans = []
                    size_bytes = 0
                spans.append(Span(first_offset, count, records))
                size_bytes += len(records)
        await _store(cluster, shard, position, spans)
    except RaftLogError as error:
        raise cluster.error_of(shard, error) from error


async def _store(cluster: Cluster, shard: Shard, position: GroupPosition, spans: Sequence[Span]) -> None:
    """Propose one command, then pause for as long as that took, so that copying runs at most half of the time."""
    began_s = asyncio.get_running_loop().time()
    command = CompactDeadLetters(
        group=position.group,
        topic=position.topic,
        topic_id=position.topic_id,
        queue=position.queue,
        offsets=tuple(span.first_offset for span in spans),
        batches=tuple(_batch_of(position, span) for span in spans),
    )
    await outcome_of(cluster.propose(shard, command, [span.records for span in spans]))
    await asyncio.sleep(asyncio.get_running_loop().time() - began_s)


def _batch_of(position: GroupPosition, span: Span) -> Batch:
    return Batch(
        topic=position.topic,
        queue=position.queue,
        queue_count=0,  # This command does not read it.
        count=span.record_count,
        start=0,  # Encoding the entry sets it.
        length=len(span.records),
        crc32c=google_crc32c.value(span.records),
    )
