"""Who the members of each shard are, by what nodes appended and applied; and which of them can come back no more.

A member id belongs to one disk: the one its machine had when the entry that adds it was appended. A machine that lost
that disk, or whose disk is damaged, may carry another member later, but never this one.
"""

from collections.abc import Sequence
from typing import TYPE_CHECKING
from zlib import crc32

from tallymq.raftlog.membership import (
    Configuration,
    Place,
    decode_configuration,
    founding,
    is_configuration,
    node_of,
)

if TYPE_CHECKING:
    from tallymq.raftlog.raft.messages import Payload
    from tests.simulator.node import Node
    from tests.simulator.world import World


class Roster:
    """The configurations of one world. Index 0 is the founding one."""

    def __init__(self, world: "World") -> None:
        self._world = world
        self._applied = [
            [(0, founding(*(tuple(Place(name, name, "", 0) for name in names) for names in world.founders_of(shard))))]
            for shard in range(world.shape.shards)
        ]
        self._said: list[dict[tuple[int, int, int], Configuration]] = [{} for _ in range(world.shape.shards)]
        self._disks: dict[tuple[int, str], int] = {}
        self.changes = 0

    # What happens

    def appended(self, shard: int, index: int, term: int, payload: "Payload") -> None:
        """An entry that says who the members are is in some log."""
        configuration = decode_configuration(payload)
        self._said[shard][index, term, crc32(payload)] = configuration
        for place in configuration.places:
            self._disks.setdefault((shard, place.member), self._disk_now(place.member))

    def _disk_now(self, member: str) -> int:
        # A founding member lives on the first disk its machine had, whenever it is first named.
        name = node_of(member)
        return 0 if member == name else self._world.nodes[name].disk_life

    def applied(self, shard: int, index: int, payload: "Payload") -> None:
        """Some node applied an entry."""
        applied = self._applied[shard]
        if is_configuration(payload) and index > applied[-1][0]:
            applied.append((index, decode_configuration(payload)))
            self.changes += 1

    # What is asked

    def newest(self, shard: int) -> Configuration:
        """Return the one that was applied last."""
        return self._applied[shard][-1][1]

    def counting(self, shard: int, index: int, term: int) -> list[Configuration]:
        """Return all by which a leader may have counted an entry: the one it was appended under, and later ones."""
        own = [found for (at, of, _), found in self._said[shard].items() if (at, of) == (index, term)]
        before = own or [next(found for at, found in reversed(self._applied[shard]) if at <= index)]
        return [*before, *[found for (at, of, _), found in self._said[shard].items() if at > index and of >= term]]

    def is_gone(self, shard: int, place: Place) -> bool:
        """Whether what a member knew is lost, so that it must be taken out."""
        node = self._world.nodes[place.node]
        return node.is_lost or node.disk_life != self.disk_of(shard, place.member)

    def has_forgotten(self, shard: int, place: Place) -> bool:
        """Whether a member's node lost what it had said as that member: it comes back as another, by itself."""
        return self._world.nodes[place.node].shadow.durable[shard].storage_id != place.storage_id

    def is_rebuilt(self, shard: int) -> bool:
        """Whether every node of a shard that is there is the member it remembers to be, and votes if it did."""
        return not any(
            self._world.nodes[place.node].alive and (place.returning or self.has_forgotten(shard, place))
            for place in self.newest(shard).places
        )

    def disk_of(self, shard: int, member: str) -> int:
        """Return which of its machine's disks a member lives on."""
        return self._disks.get((shard, member), 0)

    def may_lose(self, node: "Node") -> bool:
        """Return whether a minority is lost at most, once this node is: by whatever configuration may count."""
        return all(
            2 * sum(self._is_lost_with(node, shard, place) for place in found.voters) < len(found.voters)
            for shard, applied in enumerate(self._applied)
            for found in [applied[-1][1], *[one for at, one in self._later(shard)]]
        )

    def may_leave(self, shard: int, found: Configuration, leaving: Place) -> bool:
        """Return whether of those who stay a minority is lost at most, damage that nobody has noticed yet included."""
        return self._is_minority_lost(shard, [place for place in found.voters if place != leaving])

    def may_count(self, shard: int, found: Configuration, coming: Place) -> bool:
        """Return whether a minority is lost at most once this learner counts, too."""
        return self._is_minority_lost(shard, [*found.voters, coming])

    def _is_minority_lost(self, shard: int, voters: Sequence[Place]) -> bool:
        lost = sum(self._may_be_lost(shard, place) for place in voters)
        return 2 * lost < len(voters)

    def _later(self, shard: int) -> list[tuple[int, Configuration]]:
        after = self._applied[shard][-1][0]
        return [(at, found) for (at, _, _), found in self._said[shard].items() if at > after]

    def _is_lost_with(self, node: "Node", shard: int, place: Place) -> bool:
        return place.node == node.name or self._may_be_lost(shard, place)

    def _may_be_lost(self, shard: int, place: Place) -> bool:
        other = self._world.nodes[place.node]
        return other.damaged or other.is_decayed or self.is_gone(shard, place) or self.has_forgotten(shard, place)
