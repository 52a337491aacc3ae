"""Fills a node's log with messages that can be trimmed, and runs its compaction."""

from msgspec.structs import replace

from tallymq.raftlog.maintenance.reclaiming import Reclaiming
from tallymq.raftlog.node.shard import ShardHandle
from tallymq.txn.model import commands as c
from tallymq.txn.model.commands import TrimQueue
from tallymq.txn.model.outcomes import QueueTrimmed
from tallymq.txn.model.types import PURGES_VERSION, Identity
from tests.raftlog.node.traffic import TOPIC, publish
from tests.raftlog.snapshot.pair import NOW_MS, SHARD, batch_of

JUNK = b"<junk>"
BODY_BYTES = 300_000
KEPT = 5


def identity(node):
    return Identity(7, node.applied, NOW_MS + 600_000)


def junk_batch(body, records=1):
    return replace(batch_of(body, records), topic="junk")


def trim_junk(node):
    node.do(c.TrimQueue("junk", 2, SHARD, 1 << 40, 1_000))


def flood(node, entries=12, version=PURGES_VERSION):
    """Store entries with junk between two small messages. Return the orders by offset."""
    node.do(c.RaiseVersion(version))
    node.do(c.EnsureQueue(TOPIC, 1, SHARD, 4, 0, 0))
    node.do(c.EnsureQueue("junk", 2, SHARD, 4, 0, 0))
    node.do(c.EnsureQueue("audit", 4, SHARD, 4, 0, 0))
    junk = JUNK * 2_300
    for number in range(entries):
        order = b"order %d" % number
        batches = replace(batch_of(order), topic="audit"), junk_batch(junk), batch_of(order)
        node.do(c.Publish(identity(node), "producers", "", batches), order, junk, order)
    return node.bodies()


def compaction_of(node):
    def drop_prefix(shard, index):
        node.log.drop_prefix(shard, index, node.log.term_at(shard, index), b"")

    return Reclaiming(node.log, node.store, {SHARD: node.replica}, 0.2, drop_prefix)


def run_passes(node, compaction, passes=4):
    for _ in range(passes):
        while (more := compaction.step()) is not None:
            if not more:
                node.sync()
        node.sync()
        node.flush()
        node.log.flushes.remove(node.log.flushes.detach())
    return compaction


def on_disk(node, text):
    return any(text in content.data for content in node.disk.files.values())


async def trim(shard: ShardHandle, first_offset: int) -> int:
    result = await shard.propose(TrimQueue(TOPIC, 1, shard.number, first_offset, 1_000))
    assert isinstance(result, QueueTrimmed)
    return result.first_offset


async def fill(shard: ShardHandle, count: int) -> None:
    """Publish `count` messages, and retain only the last few."""
    for number in range(count):
        await publish(shard, number, BODY_BYTES)
        if number >= KEPT:
            assert await trim(shard, number + 1 - KEPT) == number + 1 - KEPT
