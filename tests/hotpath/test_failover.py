"""A failover does constant work per shard, however many shards a node has."""

import asyncio
import tempfile
from pathlib import Path

import pytest

from tallymq.raftlog.membership import DIRECTORY_BYTES
from tallymq.raftlog.node.host import Host
from tests.hotpath.loop import VirtualLoop
from tests.hotpath.nodes import VirtualLinks, running
from tests.support.waiting import until

LEAD_S = 20.0
"""Virtual seconds. An election takes at most two."""


@pytest.mark.long
def test_peers_are_not_looked_up_again_for_each_shard_that_gets_a_leader(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each lookup is linear in the shard count: with a thousand shards, lookups dominated elections."""
    looks: list[str] = []
    monkeypatch.setattr(VirtualLinks, "set_peers", lambda links, _peers: looks.append(links.node))
    # Report data directories, as real nodes do. Otherwise each new leader records its own, which is a membership
    # change.
    monkeypatch.setattr(Host, "directory_of", lambda _host, _shard, node: node.encode().ljust(DIRECTORY_BYTES))

    async def run(folder: Path) -> None:
        with running(folder) as nodes:
            away, *others = nodes
            shards = away.host.shards
            for shard in shards:
                await until(lambda n=shard: any(node.host.shards[n].is_leader for node in nodes), "a leader", LEAD_S)
            led = [handle for node in others for handle in node.host.shards.values() if handle.is_leader]
            await asyncio.gather(*[handle.transfer(away.settings.node) for handle in led])
            await until(lambda: all(handle.is_leader for handle in shards.values()), "one to lead all", LEAD_S)
            await asyncio.sleep(LEAD_S)
            assert looks
            looks.clear()
            for other in others:
                away.host.peer_disconnected(other.settings.node)
                other.host.peer_disconnected(away.settings.node)
            for shard in shards:
                await until(lambda n=shard: any(node.host.shards[n].is_leader for node in others), "another", LEAD_S)

    with tempfile.TemporaryDirectory(prefix="tallymq-hot-") as folder, asyncio.Runner(loop_factory=VirtualLoop) as loop:
        loop.run(run(Path(folder)))
    assert not looks
