"""Whom a node talks to, and as whom it knows them: the host's own rules, over what the simulated network connects."""

from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from tallymq.raftlog.node.members import HostMembers
from tallymq.raftlog.settings import HostSettings, Member
from tallymq.raftlog.transport.dialer import Addresses
from tallymq.raftlog.transport.handshake import Greeting
from tallymq.raftlog.transport.links import EmptyRoster, Roster

if TYPE_CHECKING:
    from tests.simulator.node import Node


class Peers:
    """Of one process."""

    def __init__(self, node: "Node") -> None:
        self._node = node
        self._greetings: dict[str, Greeting] = {}
        self.roster: Roster = EmptyRoster()
        world = node.world
        settings = HostSettings(
            node=node.name,
            cluster="simulated",
            data_directory=Path(),
            copies=world.shape.copies,
            members=tuple(Member(name, "simulated", 1) for name in world.names),
            joins=not node.is_founder,
            heartbeat_ms=world.shape.consensus.heartbeat_ms,
            election_ms_min=world.shape.consensus.election_ms_min,
            election_ms_max=world.shape.consensus.election_ms_max,
        )

        def put_together() -> None:
            self._members = HostMembers(settings, self, changed=self._changed, checked=self._bind)

        node.loop.run(put_together)
        self.wake, self.may_send_to = self._members.wake, self._members.may_send_to

    def start(self) -> None:
        """All shards are there."""
        self._node.loop.run(self._members.start, self._node.members)

    def hello(self) -> Greeting:
        """Return by which disk this node shows itself, and as whom."""
        return Greeting(self._node.name, self._node.directory, member=self.roster.member)

    def turns_away(self, greeting: Greeting) -> bool:
        """Return whether this node knows another one under that name."""
        return self.roster.has_wrong_directory(greeting)

    def connected(self, peer: str) -> None:
        """Note as whom a node shows itself."""
        self._greetings[peer] = self._node.world.nodes[peer].peers.hello()
        self.wake()

    def disconnected(self, peer: str) -> None:
        """Forget it: it may come back with another one."""
        self._greetings.pop(peer, None)

    def directory_of(self, shard: int, node: str) -> bytes:
        """Return by which data directory a shard may know a node, b"" where none is known."""
        return self._node.directory if node == self._node.name else self._members.directory_of(shard, node)

    # What the host's members ask of the links

    def greeting(self, peer: str) -> Greeting | None:
        return self._greetings.get(peer)

    def set_peers(self, peers: Addresses) -> None:
        """Everybody is connected here whom the network lets through, but for who shows another disk than is known."""
        world = self._node.world
        for peer in [peer for peer, greeting in self._greetings.items() if self.turns_away(greeting)]:
            world.after(1, world.network.drop, self._node.name, peer)

    # What they tell the host

    def _changed(self, shards: Sequence[int]) -> None:
        if self._node.snapshots is not None:
            for shard in shards:
                self._node.snapshots.members_changed(shard)
            self._node.wake()

    def _bind(self, shards: Sequence[int]) -> None:
        for number in shards:
            self._node.handles[number].changes.maybe_bind(partial(self.directory_of, number))
