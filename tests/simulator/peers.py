"""A node's peers and their identities: the host's real membership logic on top of the simulated network."""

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
    """The peers of one node process."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._greetings: dict[str, Greeting] = {}
        self.roster: Roster = EmptyRoster()
        world = node.world
        settings = HostSettings(
            node=node.name,
            cluster="simulated",
            data_directory=Path(),
            replication_factor=world.shape.copies,
            members=tuple(Member(name, "simulated", 1) for name in world.names),
            joins=not node.is_bootstrap_member,
            heartbeat_ms=world.shape.consensus.heartbeat_ms,
            election_ms_min=world.shape.consensus.election_ms_min,
            election_ms_max=world.shape.consensus.election_ms_max,
        )

        def put_together() -> None:
            self._members = HostMembers(settings, self, changed=self._changed, checked=self._bind)

        node.loop.run(put_together)
        self.wake, self.may_send_to = self._members.wake, self._members.may_send_to

    def start(self) -> None:
        """Start tracking membership, once all shards exist."""
        self._node.loop.run(self._members.start, self._node.members)

    def hello(self) -> Greeting:
        """Return this node's handshake, with its data directory ID and member ID."""
        return Greeting(self._node.name, self._node.directory, member=self.roster.member)

    def rejects(self, greeting: Greeting) -> bool:
        """Return whether this node knows the peer's name under a different data directory."""
        return self.roster.has_wrong_directory(greeting)

    def connected(self, peer: str) -> None:
        """Record a peer's handshake."""
        self._greetings[peer] = self._node.world.nodes[peer].peers.hello()
        self.wake()

    def disconnected(self, peer: str) -> None:
        """Forget a peer's handshake, which may differ when it reconnects."""
        self._greetings.pop(peer, None)

    def directory_of(self, shard: int, node: str) -> bytes:
        """Return the data directory ID by which a shard may identify a node, or b"" if it is unknown."""
        return self._node.directory if node == self._node.name else self._members.directory_of(shard, node)

    # The links interface that HostMembers uses

    def greeting(self, peer: str) -> Greeting | None:
        return self._greetings.get(peer)

    def set_peers(self, peers: Addresses) -> None:
        """Drop peers with the wrong data directory. All other reachable nodes are connected regardless of `peers`."""
        world = self._node.world
        for peer in [peer for peer, greeting in self._greetings.items() if self.rejects(greeting)]:
            world.after(1, world.network.drop, self._node.name, peer)

    # Callbacks from HostMembers

    def _changed(self, shards: Sequence[int]) -> None:
        if self._node.snapshots is not None:
            for shard in shards:
                self._node.snapshots.members_changed(shard)
            self._node.wake()

    def _bind(self, shards: Sequence[int]) -> None:
        for number in shards:
            self._node.handles[number].changes.maybe_bind(partial(self.directory_of, number))
