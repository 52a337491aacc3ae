"""Real Raft hosts in this process, linked over loopback with mutual TLS."""

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from pathlib import Path

from tallymq.raftlog.errors import NotLeader, OutcomeUnknown, Overloaded, ShardStopped
from tallymq.raftlog.node.host import Host, ShardHandle
from tallymq.raftlog.settings import Member
from tallymq.txn.model.outcomes import Stored
from tests.raftlog.node.traffic import (
    RecordingListener,
    digest,
    ensure_queue,
    publish,
    publish_all,
    settings_for,
    stored,
    transfer,
)
from tests.support.certificates import Authority
from tests.support.ports import free_ports
from tests.support.waiting import until

NAMES = ("n1", "n2", "n3")
NOT_NOW = (NotLeader, OutcomeUnknown, Overloaded, ShardStopped)


class Cluster:
    """Hosts by name in one process; each can be stopped and started again."""

    def __init__(self, folder: Path, **more: object) -> None:
        self.folder = folder
        self.authority = Authority(folder / "certificates")
        self.members = [Member(name, "127.0.0.1", port) for name, port in zip(NAMES, free_ports(3), strict=True)]
        self.hosts: dict[str, Host] = {}
        self.listeners: dict[str, RecordingListener] = {}
        self.more = more

    async def start(self, *names: str) -> None:
        for name in names:
            settings = settings_for(self.folder, name, self.members, self.authority.issue(name), **self.more)
            self.listeners[name] = RecordingListener()
            self.hosts[name] = await Host.start(settings, self.listeners[name], "test")

    async def campaign_early(self) -> None:
        """Have one node per shard campaign now, so that tests with long election timeouts need not wait for one."""
        hosts = list(self.hosts.values())
        await until(lambda: all(len(host.connected_peers()) == len(hosts) - 1 for host in hosts), "all links")
        for shard in range(4):
            voters = [host for host in hosts if host.shards[shard]._consensus._raft.is_voter]
            host = voters[shard % len(voters)]
            host.shards[shard]._consensus._raft.election_deadline_ms = 0
            host._committer.wake(shard)

    async def stop(self, name: str) -> None:
        await self.hosts.pop(name).stop()

    def leader(self, shard: int) -> ShardHandle | None:
        """Return the shard on its leader, as far as the live nodes know it."""
        leading = [host.shards[shard] for host in self.hosts.values() if host.shards[shard].is_leader]
        return max(leading, key=lambda handle: handle.term, default=None)

    async def led(self, shard: int) -> ShardHandle:
        """Wait for a leader of the shard."""
        await until(lambda: self.leader(shard) is not None, f"a leader of shard {shard}")
        handle = self.leader(shard)
        assert handle is not None
        return handle

    async def publish(self, shard: int, number: int) -> int:
        """Retry a publish on the current leader until it is acknowledged, and return the offset."""
        async with asyncio.timeout(60):
            while True:
                try:
                    result = await publish(await self.led(shard), number)
                except NOT_NOW:
                    await asyncio.sleep(0.01)
                    continue
                assert isinstance(result, Stored)
                return result.batches[0].first_offset

    async def fill(self, shard: int, numbers: Sequence[int], transaction: int) -> None:
        """Publish these at once, and decide a frame of transactions.

        Like a client, retry with the same identities if leadership moves meanwhile.
        """
        async with asyncio.timeout(60):
            while True:
                handle = await self.led(shard)
                try:
                    await ensure_queue(handle)
                    await publish_all(handle, numbers)
                    await transfer(handle, transaction)
                except NOT_NOW:
                    await asyncio.sleep(0.01)
                    continue
                return

    async def agree(self) -> None:
        """Wait until all live nodes have the same applied index, then compare their whole state."""
        for shard in range(4):
            handles = [host.shards[shard] for host in self.hosts.values()]
            last = (await self.led(shard)).last_index
            await until(lambda h=handles, i=last: all(x.applied_index >= i for x in h), f"shard {shard} to catch up")
            assert len({digest(handle) for handle in handles}) == 1
            assert len({tuple(sorted(stored(handle).items())) for handle in handles}) == 1

    def name_of(self, handle: ShardHandle) -> str:
        return next(name for name, host in self.hosts.items() if host.shards[handle.number] is handle)


@asynccontextmanager
async def a_cluster(folder: Path, names: Sequence[str] = NAMES, **more: object) -> AsyncIterator[Cluster]:
    cluster = Cluster(folder, **more)
    try:
        await cluster.start(*names)
        yield cluster
    finally:
        await asyncio.gather(*[host.stop() for host in cluster.hosts.values()])


async def with_peers(cluster: Cluster, shard: int) -> ShardHandle:
    """Return the shard's leader once it can transfer leadership to either peer."""
    handle = await cluster.led(shard)
    host = cluster.hosts[cluster.name_of(handle)]
    await until(lambda: len(host.connected_peers()) == len(NAMES) - 1)
    await until(
        lambda: handle.is_configuration_applied and all(place.directory for place in handle.configuration.places),
        "all to be known by their directories",
    )
    # The peer that connected last may not have answered yet, although the others form a quorum.
    await until(lambda: all(map(handle.has_caught_up, host.connected_peers())), "both others to have caught up")
    return handle


async def filled(cluster: Cluster, count: int) -> None:
    for shard in range(4):
        await cluster.fill(shard, range(shard * 10_000, shard * 10_000 + count), 5_000 + shard)
    await cluster.agree()


async def forget(host: Host) -> None:
    """Compact the Raft log of each of a node's shards up to its applied index."""
    await host._upkeep.flush()
    log = host._opened.log
    for number in host.shards:
        index = log.flushed(number)
        term = log.term_at(number, index)
        assert term is not None
        log.drop_prefix(number, index, term, b"")
        host._members[number].rebase()
    host.wake()
