"""Track each shard's members from appended and applied entries, and which members are permanently lost.

A member ID belongs to the disk that its machine had when the entry adding it was appended. If that disk is lost or
damaged, the machine may later host another member, but never the same one.
"""

from collections.abc import Sequence
from typing import TYPE_CHECKING
from zlib import crc32

from tallymq.raftlog.membership import (
    Configuration,
    Place,
    decode_configuration,
    initial_configuration,
    is_configuration,
    node_of,
)

if TYPE_CHECKING:
    from tallymq.raftlog.raft.messages import Payload
    from tests.simulator.node import Node
    from tests.simulator.world import World


class Roster:
    """The configurations of one world. Index 0 is the bootstrap configuration."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._applied = [
            [
                (
                    0,
                    initial_configuration(
                        *(
                            tuple(Place(name, name, "", 0) for name in names)
                            for names in world.bootstrap_members_of(shard)
                        )
                    ),
                )
            ]
            for shard in range(world.shape.shards)
        ]
        self._said: list[dict[tuple[int, int, int], Configuration]] = [{} for _ in range(world.shape.shards)]
        self._disks: dict[tuple[int, str], int] = {}
        self.changes = 0

    # Events

    def appended(self, shard: int, index: int, term: int, payload: Payload) -> None:
        """Record that a node appended a configuration entry."""
        configuration = decode_configuration(payload)
        self._said[shard][index, term, crc32(payload)] = configuration
        for place in configuration.places:
            self._disks.setdefault((shard, place.member), self._disk_now(place.member))

    def _disk_now(self, member: str) -> int:
        # A bootstrap member always belongs to its machine's first disk.
        name = node_of(member)
        return 0 if member == name else self._world.nodes[name].disk_life

    def applied(self, shard: int, index: int, payload: Payload) -> None:
        """Record that a node applied an entry."""
        applied = self._applied[shard]
        if is_configuration(payload) and index > applied[-1][0]:
            applied.append((index, decode_configuration(payload)))
            self.changes += 1

    # Queries

    def newest(self, shard: int) -> Configuration:
        """Return the most recently applied configuration."""
        return self._applied[shard][-1][1]

    def counting(self, shard: int, index: int, term: int) -> list[Configuration]:
        """Return the configurations that may have committed an entry: the one it was appended under, and later ones."""
        own = [found for (at, of, _), found in self._said[shard].items() if (at, of) == (index, term)]
        before = own or [next(found for at, found in reversed(self._applied[shard]) if at <= index)]
        return [*before, *[found for (at, of, _), found in self._said[shard].items() if at > index and of >= term]]

    def is_gone(self, shard: int, place: Place) -> bool:
        """Return whether a member's disk is lost, so that the member must be removed."""
        node = self._world.nodes[place.node]
        return node.is_lost or node.disk_life != self.disk_of(shard, place.member)

    def has_forgotten(self, shard: int, place: Place) -> bool:
        """Return whether a member's node lost its state. Such a node rejoins by itself as a new member."""
        return self._world.nodes[place.node].shadow.durable[shard].storage_id != place.storage_id

    def is_rebuilt(self, shard: int) -> bool:
        """Return whether every live member of a shard has its current storage ID and has regained any vote it had."""
        return not any(
            self._world.nodes[place.node].alive and (place.returning or self.has_forgotten(shard, place))
            for place in self.newest(shard).places
        )

    def disk_of(self, shard: int, member: str) -> int:
        """Return which of its machine's disks a member lives on."""
        return self._disks.get((shard, member), 0)

    def may_lose(self, node: Node) -> bool:
        """Return whether losing this node leaves a majority in every configuration that may be in effect."""
        return all(
            2 * sum(self._is_lost_with(node, shard, place) for place in found.voters) < len(found.voters)
            for shard, applied in enumerate(self._applied)
            for found in [applied[-1][1], *[one for at, one in self._later(shard)]]
        )

    def may_leave(self, shard: int, found: Configuration, leaving: Place) -> bool:
        """Return whether a majority of the remaining voters is intact, counting undetected damage as a loss."""
        return self._is_minority_lost(shard, [place for place in found.voters if place != leaving])

    def may_count(self, shard: int, found: Configuration, coming: Place) -> bool:
        """Return whether a majority of the voters is intact once this learner is promoted."""
        return self._is_minority_lost(shard, [*found.voters, coming])

    def _is_minority_lost(self, shard: int, voters: Sequence[Place]) -> bool:
        lost = sum(self._may_be_lost(shard, place) for place in voters)
        return 2 * lost < len(voters)

    def _later(self, shard: int) -> list[tuple[int, Configuration]]:
        after = self._applied[shard][-1][0]
        return [(at, found) for (at, _, _), found in self._said[shard].items() if at > after]

    def _is_lost_with(self, node: Node, shard: int, place: Place) -> bool:
        return place.node == node.name or self._may_be_lost(shard, place)

    def _may_be_lost(self, shard: int, place: Place) -> bool:
        other = self._world.nodes[place.node]
        return other.damaged or other.is_decayed or self.is_gone(shard, place) or self.has_forgotten(shard, place)
