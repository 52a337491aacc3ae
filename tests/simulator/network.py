"""The simulated network, with one link per direction between each pair of nodes.

In datagram mode, messages are delayed, lost, duplicated and reordered, and can outlive their connection. In stream
(FIFO) mode they arrive in order or not at all: messages sent into a partition are held until it heals, or lost with the
connection. Nodes notice a partition as a disconnect only after a delay, if it lasts that long.
"""

from collections import Counter
from dataclasses import dataclass
from typing import TYPE_CHECKING

from tallymq.raftlog.raft.messages import Message
from tallymq.raftlog.transport.codec import decode_addressed, encode_message

if TYPE_CHECKING:
    from tests.simulator.world import World

Packet = tuple[int, Message | bytes, str, str]
"""Shard, message, sender's member ID and recipient's member ID. A bytes message is a snapshot frame."""

SERVICE = -1
"""The pseudo-shard for messages between nodes' services, which always use stream mode."""

HEARTBEATS = -2
"""The pseudo-shard for frames of merged heartbeats."""

DIAL_US = 1_000_000
"""The interval between connection attempts of a rejected node."""

HELD_MAX = 256
"""The messages that a partitioned stream buffers before the sender drops further ones."""


@dataclass(slots=True)
class Link:
    """One direction between two nodes."""

    source: str
    target: str
    epoch: int = 0
    arrival_us: int = 0
    held: list[Packet] | None = None


class Network:
    """All links. `blocked` counts the active faults that block each direction."""

    def __init__(self, world: World) -> None:
        self._world = world
        self.chance = world.random("network")
        shape = world.shape
        self.is_fifo = shape.is_fifo
        self.loss = self.duplicates = 0.0
        self.delay_us = shape.delay_us
        self.blocked: Counter[tuple[str, str]] = Counter()
        self.links = {(a, b): Link(a, b) for a in world.names for b in world.names if a != b}
        self.up: set[tuple[str, str]] = set()
        self._refused: set[tuple[str, str]] = set()
        self._told: set[tuple[str, str]] = set()
        self._pairs = [(a, b) for a in world.names for b in world.names if a < b]
        self.carried = 0

    # Messages

    def send(
        self, source: str, target: str, shard: int, message: Message | bytes, member: str = "", to_member: str = ""
    ) -> bool:
        """Deliver or lose a message between two machines. Return False if the sender can tell that it was not sent."""
        link = self.links[source, target]
        if _pair(source, target) not in self.up:
            return False
        if self._world.shape.is_encoded and not isinstance(message, bytes):
            frame = b"".join(encode_message(shard, message, member, to_member))
            shard, message, member, to_member = decode_addressed(frame)
        packet = (shard, message, member, to_member)
        is_stream = self.is_fifo or shard == SERVICE
        if (source, target) in self.blocked:
            has_capacity = is_stream and len(link.held or ()) < HELD_MAX
            if has_capacity:
                link.held = [*(link.held or []), packet]
            return has_capacity
        chance = self.chance.random
        if not is_stream and chance() < self.loss:
            return True
        self._transmit(link, packet)
        if not is_stream and self.duplicates and chance() < self.duplicates:
            self._transmit(link, packet)
        return True

    def _transmit(self, link: Link, packet: Packet) -> None:
        low, high = self.delay_us
        chance = self.chance.random
        delay_us = low + int((high - low) * chance())
        if chance() < 0.01:
            delay_us *= 20
        arrival_us = self._world.now_us + delay_us
        if self.is_fifo:
            arrival_us = link.arrival_us = max(arrival_us, link.arrival_us + 1)
        elif isinstance(packet[1], bytes):
            # Keep snapshot frames in order, as a connection does. Reordered frames are resent, so a body of many frames
            # would almost never arrive.
            arrival_us = link.arrival_us = max(arrival_us, link.arrival_us + 1)
        self.carried += 1
        self._world.at(arrival_us, self._arrive, link, link.epoch, packet)

    def _arrive(self, link: Link, epoch: int, packet: Packet) -> None:
        shard, message, member, to_member = packet
        is_stream = self.is_fifo or shard == SERVICE
        if is_stream and epoch != link.epoch:
            return
        if (link.source, link.target) in self.blocked:
            if is_stream:
                link.held = [*(link.held or []), packet]
            return
        node = self._world.nodes[link.target]
        if node.alive and shard == SERVICE:
            node.do(node.life, node.duties.service.told, link.source, message)
        elif node.alive:
            node.do(node.life, node.receive, shard, link.source, message, member, to_member)

    # Connections

    def block(self, directions: list[tuple[str, str]]) -> None:
        """Block all traffic in these directions."""
        self.blocked.update(directions)
        self.refresh()

    def unblock(self, directions: list[tuple[str, str]]) -> None:
        """Remove a block."""
        self.blocked.subtract(directions)
        for direction in directions:
            link = self.links[direction]
            if self.blocked[direction] <= 0:
                del self.blocked[direction]
                held, link.held = link.held or [], None
                for packet in held:
                    self._transmit(link, packet)
        self.refresh()

    def connected(self, name: str) -> frozenset[str]:
        """Return the peers that a node believes it is connected to."""
        return frozenset(peer for told, peer in self._told if told == name)

    def is_believed(self, name: str) -> bool:
        """Return whether any peer still believes that it is connected to this node."""
        return any(peer == name for _, peer in self._told)

    def refresh(self) -> None:
        """Schedule delayed connects and disconnects to match the current faults."""
        for a, b in self._pairs:
            wanted = self._wanted(a, b)
            if wanted and (a, b) not in self.up:
                self._world.after(self.chance.randrange(1_000, 50_000), self._connect, a, b)
            elif not wanted and (a, b) in self.up:
                self._world.after(self.chance.randrange(500_000, 5_000_000), self._disconnect, a, b)

    def _wanted(self, a: str, b: str) -> bool:
        nodes = self._world.nodes
        return nodes[a].alive and nodes[b].alive and not self.blocked[a, b] and not self.blocked[b, a]

    def _connect(self, a: str, b: str) -> None:
        if not self._wanted(a, b) or (a, b) in self.up or (a, b) in self._refused:
            return
        one, other = self._world.nodes[a].peers, self._world.nodes[b].peers
        if one.rejects(other.hello()) or other.rejects(one.hello()):
            self._refused.add((a, b))
            self._world.after(DIAL_US, self._dial_again, a, b)
        else:
            self.up.add((a, b))
            self._tell(a, b, up=True)
            self._tell(b, a, up=True)

    def _dial_again(self, a: str, b: str) -> None:
        self._refused.discard((a, b))
        self._connect(a, b)

    def _disconnect(self, a: str, b: str) -> None:
        if not self._wanted(a, b):
            self.drop(a, b)

    def drop(self, a: str, b: str) -> None:
        """Close a connection, losing the stream messages in flight."""
        pair = _pair(a, b)
        if pair not in self.up:
            return
        self.up.discard(pair)
        for link in (self.links[a, b], self.links[b, a]):
            link.epoch += 1
            link.held = None
        self._tell(a, b, up=False)
        self._tell(b, a, up=False)
        self.refresh()

    def gone(self, name: str, *, noticed: bool) -> None:
        """Disconnect an ended process. Its peers notice at once or, after a power cut, only after a timeout."""
        for peer in self._world.names:
            if peer == name:
                continue
            self._told.discard((name, peer))
            pair = _pair(name, peer)
            if pair in self.up:
                self.up.discard(pair)
                self.links[name, peer].epoch += 1
                self.links[peer, name].epoch += 1
                self.links[name, peer].held = self.links[peer, name].held = None
                delay_us = self.chance.randrange(*((100, 10_000) if noticed else (1_000_000, 5_000_000)))
                self._world.after(delay_us, self._notice, peer, name)

    def _notice(self, name: str, peer: str) -> None:
        if _pair(name, peer) not in self.up:
            self._tell(name, peer, up=False)

    def _tell(self, name: str, peer: str, *, up: bool) -> None:
        node = self._world.nodes[name]
        if not node.alive:
            return
        if (name, peer) in self._told:
            self._told.discard((name, peer))
            node.do(node.life, node.peer_disconnected, peer)
        if up:
            self._told.add((name, peer))
            node.do(node.life, node.peer_connected, peer)


def _pair(a: str, b: str) -> tuple[str, str]:
    return (a, b) if a < b else (b, a)
