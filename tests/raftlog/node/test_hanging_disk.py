"""A node whose disk hangs loses its leaderships, although it gets no error and keeps answering."""

import threading
from pathlib import Path

import pytest

from tallymq.raftlog.errors import NotLeader, OutcomeUnknown
from tests.raftlog.node.traffic import ensure_queue, publish
from tests.support.raftlog.hosts import a_cluster, with_peers
from tests.support.waiting import until

SHARDS = range(4)


@pytest.mark.long
async def test_a_node_whose_disk_hangs_loses_all_its_leaderships(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """This includes shards with nothing in the hung sync, and callers whose messages wait behind it."""
    async with a_cluster(tmp_path, heartbeat_ms=100, election_ms_min=800, election_ms_max=1_600) as cluster:
        for shard in SHARDS:
            handle = await with_peers(cluster, shard)
            await ensure_queue(handle)
            if cluster.name_of(handle) != "n1":
                await until(lambda h=handle: h.has_caught_up("n1"))
                assert await handle.transfer("n1") is None
        hung = cluster.hosts["n1"]
        await until(lambda: all(hung.shards[shard].is_leader for shard in SHARDS))
        await until(lambda: not hung._committer.is_syncing)
        log, released = hung._opened.log, threading.Event()
        sync = log.sync
        monkeypatch.setattr(log, "sync", lambda: (released.wait(), sync()))
        # The free-space check hangs too.
        ballast = hung._opened.ballast
        monkeypatch.setattr(ballast, "adjust", lambda **_: released.wait() and hung.free_bytes)
        try:
            stored = publish(hung.shards[0], 1)
            await until(lambda: hung._committer.is_syncing)
            waiting = publish(hung.shards[1], 2)
            await until(lambda: not any(hung.shards[shard].is_leader for shard in SHARDS), timeout_s=20)
            with pytest.raises(OutcomeUnknown):
                await stored
            with pytest.raises(NotLeader):
                await waiting
            for shard in SHARDS:
                assert await cluster.publish(shard, 10 + shard) >= 0
        finally:
            released.set()
        await cluster.agree()
