"""An erasure covers the bodies that arrive from a peer, even if the state never uses them."""

import asyncio
from types import SimpleNamespace

import pytest

from tallymq.raftlog.apply.state_format import STATE_FORMAT_MAX, raised_to
from tallymq.raftlog.node.eraser import Eraser
from tallymq.raftlog.snapshot.codec import decode_snapshot
from tests.raftlog.snapshot.pair import SHARD, Pair2
from tests.support.raftlog.reclaiming import JUNK, compaction_of, flood, on_disk, run_passes, trim_junk
from tests.support.waiting import until


@pytest.fixture
def pair():
    pair = Pair2()
    flood(pair.a, 3)
    # On a real node, the metadata shard raises the format.
    pair.b.store.write(raised_to(pair.b.store, STATE_FORMAT_MAX))
    return pair


@pytest.fixture
async def eraser(pair, monkeypatch):
    """The eraser of node "b". Each of its waits syncs the log and runs the compaction."""
    node = pair.b
    compaction = compaction_of(node)
    reclaimer = SimpleNamespace(compaction=compaction, request=lambda: run_passes(node, compaction))
    snapshots = SimpleNamespace(shards={SHARD: node.snapshots})
    eraser = Eraser(node, {SHARD: node.replica}, reclaimer, snapshots, SimpleNamespace(request=node.sync), pytest.fail)
    monkeypatch.setattr(eraser, "_wait", lambda *_: asyncio.sleep(0, node.sync()))
    monkeypatch.setattr(eraser, "_compact_store", lambda: asyncio.sleep(0, True))
    monkeypatch.setattr(node.store, "readers", set, raising=False)
    task = asyncio.create_task(eraser.run())
    yield eraser
    task.cancel()


async def erase(eraser):
    eraser.request([], lambda shard: False)
    await until(lambda: eraser.progress().done)


async def test_an_abandoned_snapshot_of_a_new_replica_is_erased(pair, eraser):
    await erase(eraser)
    pair.a.snapshots.behind("b")
    pair.run(lambda: on_disk(pair.b, JUNK))
    pair.b.snapshots.receiver.discard_stage()
    pair.b.snapshots.tick()
    await until(lambda: eraser.progress().done)
    assert not on_disk(pair.b, JUNK)


@pytest.mark.parametrize("is_written", [True, False])
async def test_a_dropped_repair_is_erased(pair, eraser, is_written):
    flood(pair.b, 1)
    index = pair.b.applied
    trim_junk(pair.b)
    await erase(eraser)
    pair.b.snapshots.unreadable(index)
    while pair.queue:
        source, target, frame = pair.queue.popleft()
        pair.nodes[target].snapshots.received(source, decode_snapshot(frame))
    pair.b.snapshots.repair.forget()
    if is_written:
        pair.b.sync()
    assert not eraser.progress().done
    await until(lambda: eraser.progress().done)
    assert not on_disk(pair.b, JUNK)
