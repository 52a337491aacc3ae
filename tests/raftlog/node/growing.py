"""A cluster of real hosts over TLS whose membership is driven to a desired state, as the service would do it."""

import asyncio
import contextlib
import itertools
from collections.abc import AsyncIterator, Collection, Sequence
from contextlib import asynccontextmanager
from pathlib import Path

from tallymq.raftlog.errors import OutcomeUnknown
from tallymq.raftlog.membership import Change, Configuration, Remove, node_of
from tallymq.raftlog.node.host import Host, ShardHandle
from tallymq.raftlog.node.opening import close
from tallymq.raftlog.node.placement import DesiredMembers, is_as_desired, next_change
from tallymq.raftlog.settings import Member
from tests.raftlog.node.traffic import RecordingListener, body_of, digest, ensure_queue, settings_for, stored
from tests.support.ports import free_ports
from tests.support.raftlog.hosts import NAMES, Cluster
from tests.support.waiting import until

ALL = ("n1", "n2", "n3", "n4", "n5")
SHARDS = range(4)


class Growing(Cluster):
    """Three bootstrap members, and other nodes that may join them."""

    def __init__(self, folder: Path, **more: object) -> None:
        super().__init__(folder, **more)
        ports = free_ports(3)
        self.places = {member.node: member for member in self.members}
        self.places |= {
            name: Member(name, "127.0.0.1", port) for name, port in zip(("n0", "n4", "n5"), ports, strict=True)
        }
        self.files = {name: self.authority.issue(name) for name in self.places}
        self.joined: set[str] = set()

    async def join(self, *names: str) -> None:
        """Start nodes that know the bootstrap members' addresses, and give the other nodes theirs."""
        self.joined.update(names)
        await self.start(*names)
        self.tell()

    def tell(self, *, without: Collection[str] = ()) -> None:
        """Act as the registry: announce all running nodes and their addresses."""
        known = [self.places[name] for name in self.hosts if name not in without]
        for host in self.hosts.values():
            host.set_peers(known)

    async def start_one(self, name: str, folder: Path, *, joins: bool = False, **more: object) -> Host:
        """Start a node. A bootstrap member's settings always list the original bootstrap members."""
        place = self.places[name]
        wanted = {"listen_port": place.port, "joins": joins, **self.more, **more}
        settings = settings_for(folder, name, self.members, self.files[name], **wanted)
        self.listeners[name] = RecordingListener()
        self.hosts[name] = await Host.start(settings, self.listeners[name], "test")
        return self.hosts[name]

    async def start(self, *names: str) -> None:
        for name in names:
            await self.start_one(name, self.folder, joins=name in self.joined)

    async def abort(self, name: str) -> None:
        """Stop a node as a crash would: no leadership transfer, flush or message."""
        host = self.hosts.pop(name)
        host._halt(host.write_error or OutcomeUnknown("killed"))  # type: ignore[arg-type]
        await host._links.stop()
        for task in host._tasks.values():
            task.cancel()
        with contextlib.suppress(Exception):
            await host._upkeep_worker.call(lambda: None)
            await host._syncer.call(lambda: None)
        host._opened.log.close = lambda: None  # type: ignore[method-assign]
        await asyncio.to_thread(close, host._opened)
        host._end_threads()

    async def leader_configuration(self, shard: int) -> Configuration:
        """Wait for the shard to have a leader, and return the leader's configuration."""
        return (await self.led(shard)).configuration

    async def agree(self) -> None:
        """Wait until all live members have the same applied index, then compare their whole state."""
        for shard in SHARDS:
            leader = await self.led(shard)
            members, last = [self.hosts[name].shards[shard] for name in self.living(leader)], leader.last_index
            await until(
                lambda h=members, i=last: all(each.applied_index >= i for each in h), f"shard {shard} to catch up"
            )
            assert len({digest(handle) for handle in members}) == 1
            assert len({tuple(sorted(stored(handle).items())) for handle in members}) == 1

    def living(self, leader: ShardHandle) -> list[str]:
        """Return the shard's running members."""
        return [place.node for place in leader.configuration.places if place.node in self.hosts]

    async def agree_on_members(self, names: Sequence[str]) -> None:
        """Wait until all these nodes know that they are exactly the voters of every shard."""
        for name, shard in itertools.product(names, SHARDS):
            handle = self.hosts[name].shards[shard]
            await until(
                lambda h=handle: h.voters == tuple(sorted(names)) and not h.learners,
                f"{name} to know the members of shard {shard}",
            )

    # Membership changes

    def wants(self, shard: int, desired: Collection[str]) -> tuple[ShardHandle, Change] | None:
        """Return the leader and the next change to request, or None if there is none now."""
        handle = self.leader(shard)
        if handle is None or not handle.is_configuration_applied:
            return None
        name = self.name_of(handle)
        change = next_change(
            handle.configuration,
            {node: self.places[node] for node in desired},
            DesiredMembers(frozenset(desired)),
            name,
            handle.has_caught_up,
            self.hosts[name].connected_peers(),
        )
        return None if change is None else (handle, change)

    async def step(self, shard: int, desired: Collection[str]) -> Change | None:
        """Make the shard's next change, if there is one now, and return it."""
        found = self.wants(shard, desired)
        if found is None:
            return None
        handle, change = found
        if isinstance(change, Remove) and node_of(change.member) == self.name_of(handle):
            await handle.transfer()
            return None
        with contextlib.suppress(OutcomeUnknown):
            return change if await handle.change_members(change) is None else None
        return None

    def is_there(self, shard: int, desired: Collection[str]) -> bool:
        """Return whether the shard's leader reports the desired members."""
        handle = self.leader(shard)
        if handle is None or not handle.is_configuration_applied:
            return False
        return is_as_desired(handle.configuration, DesiredMembers(frozenset(desired)))

    def is_reached(self, desired: Collection[str]) -> bool:
        return all(self.is_there(shard, desired) for shard in SHARDS)

    async def reach(self, desired: Collection[str]) -> None:
        """Change every shard's membership until it is the desired one."""

        async def drive(shard: int) -> None:
            while not self.is_there(shard, desired):
                await self.step(shard, desired)
                await asyncio.sleep(0.01)

        async with asyncio.timeout(60):
            await asyncio.gather(*map(drive, SHARDS))


class Load:
    """Proposes continuously through any fault. Every acknowledged message must be present at the end."""

    def __init__(self, cluster: Growing) -> None:
        self._cluster = cluster
        self._numbers = itertools.count(1_000_000)
        self._running = True
        self._tasks = [asyncio.create_task(self._publish(shard)) for shard in SHARDS]
        self.acknowledged: list[tuple[int, int, int]] = []

    async def _publish(self, shard: int) -> None:
        while self._running:
            number = next(self._numbers)
            self.acknowledged.append((shard, await self._cluster.publish(shard, number), number))

    async def more(self, count: int = 40) -> None:
        """Wait for `count` more acknowledgements."""
        wanted = len(self.acknowledged) + count
        await until(lambda: len(self.acknowledged) >= wanted, f"{count} more acknowledged")

    async def end(self) -> None:
        """Stop, and assert that every live member has every acknowledged message."""
        self._running = False
        await asyncio.gather(*self._tasks)
        await self._cluster.agree()
        for shard in SHARDS:
            for name in self._cluster.living(await self._cluster.led(shard)):
                found = stored(self._cluster.hosts[name].shards[shard])
                for where, offset, number in self.acknowledged:
                    assert where != shard or found[offset] == body_of(number), f"{number} of {shard} is not on {name}"


@asynccontextmanager
async def growing(folder: Path, **more: object) -> AsyncIterator[Growing]:
    """Run three bootstrap members with a queue on every shard."""
    cluster = Growing(folder, **more)
    try:
        await cluster.start(*NAMES)
        for shard in SHARDS:
            await ensure_queue(await cluster.led(shard))
        yield cluster
    finally:
        await asyncio.gather(*[host.stop() for host in cluster.hosts.values()])
