"""A real node with a damaged log is rebuilt from its peers under load, without operator action."""

import asyncio
from pathlib import Path

import pytest

from tallymq.raftlog.wal.records import Kind
from tests.support.damage import flip
from tests.support.load import MESSAGES, TOPIC, begin, stored
from tests.support.nodes import Cluster

pytestmark = pytest.mark.long

REBUILT_S_MAX = 120.0
CALLS = 100


@pytest.mark.soak
async def test_a_node_with_a_damaged_log_is_rebuilt_under_load_and_votes_again(tmp_path: Path) -> None:
    # Disable flushes, so that the damaged entry is not in the store either.
    with Cluster.create(tmp_path / "cluster", settings={"flush_interval_ms": 3_600_000}) as cluster:
        cluster.start()
        cluster.create_topic(TOPIC)
        load = begin(cluster)
        await load.start()
        await load.until(MESSAGES)
        victim = cluster.node(cluster.leaders()[1])
        victim.kill()
        assert victim.data is not None
        flip(victim.data, 1, Kind.ENTRY)
        await load.until(MESSAGES)
        victim.start()
        async with asyncio.timeout(REBUILT_S_MAX):
            # The node is ready once none of its shards is being rebuilt.
            while not victim.is_ready():
                await load.until(CALLS)
        assert "shard 1: this node's replica was damaged" in victim.log.read_text(encoding="utf-8")
        # With another node down, the rebuilt one is needed for a majority.
        next(node for node in cluster.nodes if node is not victim).kill()
        await load.until(MESSAGES)
        await load.stop()
        assert stored(cluster, load).is_whole
