"""Real Raft hosts whose shards are bound to their disks, or spread over only some of them."""

import asyncio
from collections.abc import Collection, Mapping
from pathlib import Path

from tests.raftlog.node.growing import ALL, SHARDS, Growing
from tests.support.waiting import until

COPIES = 3


async def bound(cluster: Growing, *names: str) -> None:
    """Wait until every node has bound these nodes to their current directories."""
    for name in names:
        directory = cluster.hosts[name]._opened.start.directory
        for other, host in cluster.hosts.items():
            for shard in SHARDS:
                handle = host.shards[shard]
                await until(
                    lambda h=handle, n=name, d=directory: (p := h.configuration.place_on(n)) and p.directory == d,
                    f"{other} to know {name} in shard {shard}",
                )


class Spread(Growing):
    """Five bootstrap members, with three replicas of each shard but the first."""

    def __init__(self, folder: Path, **more: object) -> None:
        super().__init__(folder, replication_factor=COPIES, **more)
        self.members = [self.places[name] for name in ALL]

    async def reach_each(self, desired: Mapping[int, Collection[str]]) -> None:
        """Change these shards' memberships until they are the desired ones."""
        async with asyncio.timeout(60):
            for shard, names in desired.items():
                while not self.is_there(shard, names):
                    await self.step(shard, names)
                    await asyncio.sleep(0.01)
