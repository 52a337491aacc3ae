"""The connections between the nodes' services. Like TCP, each keeps order, and loses what is in flight when it ends."""

from itertools import count
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from tests.simulator.swarm.world import Swarm


class Links:
    """All connections of a run."""

    def __init__(self, world: Swarm) -> None:
        self._world = world
        self._numbers = count(1)
        self._open: dict[tuple[str, str], int] = {}
        """The number of each connection, in both directions."""
        self._last_us: dict[tuple[str, str], int] = {}
        # A stream for each direction, because the service may go through its peers in the order of a set.
        self._chances = {
            (one, other): world.random(f"{one} to {other}") for one in world.nodes for other in world.nodes
        }

    def peers_of(self, name: str) -> frozenset[str]:
        """Return the nodes that a node is connected to."""
        return frozenset(other for one, other in self._open if one == name)

    def connect(self, name: str) -> None:
        """Connect a running node to all others."""
        node = self._world.nodes[name]
        for peer in self._world.running() if node.alive else ():
            if peer is not node and (name, peer.name) not in self._open:
                self._open[name, peer.name] = self._open[peer.name, name] = next(self._numbers)
                for one, other in ((node, peer), (peer, node)):
                    one.do(one.life, one.parts.events.peer_connected, other.name)

    def disconnect(self, name: str) -> None:
        """End the connections of a node."""
        node = self._world.nodes[name]
        for peer in map(self._world.nodes.__getitem__, sorted(self.peers_of(name))):
            del self._open[name, peer.name], self._open[peer.name, name]
            for one, other in ((node, peer), (peer, node)):
                one.do(one.life, one.parts.events.peer_disconnected, other.name)

    def send(self, name: str, peer: str, payload: bytes) -> bool:
        """Send a message, and return whether there is a connection."""
        way = name, peer
        if way in self._open:
            due_us = self._world.now_us + self._chances[way].randrange(200, self._world.link_us_max)
            self._last_us[way] = max(self._last_us.get(way, 0), due_us)
            self._world.at(self._last_us[way], self._arrive, way, self._open[way], payload)
        return way in self._open

    def _arrive(self, way: tuple[str, str], number: int, payload: bytes) -> None:
        if self._open.get(way) == number:
            node = self._world.nodes[way[1]]
            node.do(node.life, node.parts.events.peer_message, way[0], payload)
