"""Where the copies of a shard should be, and which one change of its members comes next on the way there.

Pure: what is wished and what is known go in, one change comes out. Nothing is remembered between two calls, so whoever
leads next goes on from what the shard's configuration says.

Rule 1. Who comes is added, and counted once it has caught up, before anyone goes: a shard never has fewer voters on the
way than at the better of its two ends. Only where it has as many as it may have, one that goes makes room first. Who
leaves the cluster waits for a wished node that cannot be reached only where the caller says that it must come.
Rule 2. Nothing is begun that would leave voters of which no majority is reachable.
Rule 3. Of those that go, the unreachable go first and the leader last.
Rule 4. Who is to have a copy without a vote is a learner that stays one. A voter whose vote another node is to have
becomes one, and keeps its copy.
Rule 5. Copies go one for one: one that is not wished goes once as many others count as are to vote, though another is
still to come. That one may wait for room on its node's disk, and the room for copies to go. Those that are left are in
as many zones as are wished.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import NamedTuple, TypeVar

from tallymq.raftlog.membership import (
    LEARNERS_MAX,
    VOTERS_MAX,
    AddLearner,
    Change,
    Configuration,
    Demote,
    Place,
    Promote,
    Remove,
)
from tallymq.raftlog.settings import METADATA_SHARD, Member

COPIES_MIN = 3
"""So many count before one goes for which another is still to come, also where a wished one is gone for now."""

Item = TypeVar("Item")


@dataclass(frozen=True, slots=True)
class NodePlace:
    """A node that may hold copies, and the zone that may fail as a whole; "" where zones are not used."""

    name: str
    zone: str = ""


class Wished(NamedTuple):
    """The nodes that are to have a copy of a shard, with a vote and without."""

    voters: frozenset[str]
    learners: frozenset[str] = frozenset()

    @property
    def nodes(self) -> frozenset[str]:
        """All that are to have a copy."""
        return self.voters | self.learners


def wished_voters(nodes: Sequence[NodePlace], shard: int, copies: int = VOTERS_MAX) -> frozenset[str]:
    """Return the names of the nodes that should vote in a shard: all of them, or `copies` spread over the zones.

    In the metadata shard five vote, whatever `copies` says.
    """
    count = VOTERS_MAX if shard == METADATA_SHARD else copies
    if len(nodes) <= count:
        return frozenset(node.name for node in nodes)
    zones: dict[str, list[str]] = {}
    for node in sorted(nodes, key=lambda node: (node.zone, node.name)):
        zones.setdefault(node.zone, []).append(node.name)
    # One of each zone in turn; each shard begins elsewhere, so that no node has more than its share.
    rings = [_turned(names, shard // len(zones)) for names in _turned(list(zones.values()), shard)]
    longest = max(map(len, rings))
    dealt = [ring[place] for place in range(longest) for ring in rings if place < len(ring)]
    return frozenset(dealt[:count])


def wished_members(nodes: Sequence[NodePlace], shard: int, copies: int = VOTERS_MAX) -> Wished:
    """Return who is to have a shard: who should vote in it, and of the metadata shard all the others, too.

    Each node goes by its own copy of that.
    """
    voters = wished_voters(nodes, shard, copies)
    return Wished(voters, frozenset(node.name for node in nodes if shard == METADATA_SHARD) - voters)


def _turned(items: list[Item], by: int) -> list[Item]:
    cut = by % len(items)
    return items[cut:] + items[:cut]


def is_as_wished(configuration: Configuration, wished: Wished) -> bool:
    """Return whether a shard's voters and learners are those wished, and no learner is promised its vote back."""
    return (
        {place.node for place in configuration.voters} == wished.voters
        and {place.node for place in configuration.learners} == wished.learners
        and not any(place.returning for place in configuration.learners)
    )


def wished_for_now(
    configuration: Configuration,
    wished: frozenset[str],
    staying: Collection[str],
    ready: Collection[str],
    awaited: Collection[str] = (),
) -> frozenset[str]:
    """Return who is to vote until all the wished do: also who votes now and stays in the cluster (`staying`); rule 5.

    One of those that are to come may be dead for good. Where a shard has as many voters as it may have, room is made
    only for one that is `ready`: a learner that can be reached and has caught up. Whoever was promised its vote back
    keeps that, as a voter keeps its vote, as long as there is room: its copy may be rebuilt before another one is made.
    Who is `awaited` and not wished yet has still to join, as one that lost its disk.
    """
    voters = {place.node for place in configuration.voters}
    has_all = wished <= voters and wished.issuperset(awaited)
    if has_all or (len(voters) >= VOTERS_MAX and not wished.isdisjoint(ready)):
        return wished
    returning = {place.node for place in configuration.learners if place.returning}
    kept = voters | returning if len(voters) < VOTERS_MAX else voters
    return wished | kept & set(staying)


def successors(led: Mapping[int, Collection[str]], leading: Mapping[str, int]) -> dict[int, str]:
    """Return which node is to lead each shard that is given up, so that none gets them all.

    `led` says which nodes could lead a shard, `leading` how many shards each leads already. A shard that none could
    lead is left out.
    """
    load, found = dict(leading), dict[int, str]()
    # Whoever has least choice chooses first.
    for shard in sorted(led, key=lambda shard: (len(led[shard]), shard)):
        if led[shard]:
            found[shard] = min(led[shard], key=lambda node: (load.get(node, 0), node))
            load[found[shard]] = load.get(found[shard], 0) + 1
    return found


def next_change(
    configuration: Configuration,
    places: Mapping[str, Member],
    wished: Wished,
    leader: str,
    has_caught_up: Callable[[str], bool],
    reachable: Collection[str],
    awaited: Collection[str] = (),
    full: Collection[str] = (),
    zones: Mapping[str, str] | None = None,
) -> Change | None:
    """Return the change to ask of the shard's leader next; None: there is nothing to do, or something to wait for.

    `configuration` must be applied. `places` are the nodes that stay in the cluster, and where each is reached.
    `leader` is the node that leads, `has_caught_up(node)` says whether a learner may be promoted, `reachable` are the
    nodes that are heard from. Where the change removes the leader itself, it should hand over first: the next leader
    comes to the same change. Where nobody is to vote, nothing is wished, and nothing is taken away. For those that are
    `awaited` also who leaves the cluster is to wait, though they cannot be reached yet: another wished one may be dead
    for good. One of them that is not wished will be once it has joined: until then who stays keeps its copy. Those
    whose disks are `full` give their copies up first. `zones` says where nodes are, if anybody said so.
    """
    if not wished.voters:
        return None
    reachable = frozenset(reachable) | {leader}
    learners = [place.node for place in configuration.learners]
    ready = frozenset(node for node in learners if node in reachable and has_caught_up(node))
    sound = frozenset(
        place.node
        for place in configuration.voters
        if place.node == leader or (place.node in reachable and has_caught_up(place.node))
    )
    for_now = Wished(wished_for_now(configuration, wished.voters, places, ready, awaited), wished.learners)
    now = _Now(configuration, for_now, leader, reachable, ready)
    # `relieve` goes by the wish itself: by the one for now, all that are to go are wished, too.
    return (
        now.drop_learner()
        or now.add_learner(places)
        or now.promote()
        or replace(now, wished=wished).relieve(sound, places, full, zones or {})
        or now.remove(frozenset(awaited))
        or now.release()
    )


@dataclass(frozen=True, slots=True)
class _Now:
    """What a shard is and what it should be for now; `ready` are the learners that could vote at once."""

    configuration: Configuration
    wished: Wished
    leader: str
    reachable: frozenset[str]
    ready: frozenset[str]

    def drop_learner(self) -> Change | None:
        """Take out who was on its way in and is not wished any more: it counts for nothing."""
        found = [place for place in self.configuration.learners if place.node not in self.wished.nodes]
        return Remove(found[0].member) if found else None

    def add_learner(self, places: Mapping[str, Member]) -> Change | None:
        """Let a wished node listen, one that can be reached: there is no use in waiting for another."""
        if len(self.configuration.learners) >= LEARNERS_MAX:
            return None
        members = {place.node for place in self.configuration.places}
        for name in sorted((self.wished.nodes - members) & self.reachable & places.keys()):
            return AddLearner(name, places[name].host, places[name].port)
        return None

    def promote(self) -> Change | None:
        """Count a learner that has caught up."""
        voters = self.configuration.voters
        if len(voters) >= VOTERS_MAX:
            return None
        for place in self.configuration.learners:
            if place.node in self.wished.voters & self.ready and self._has_majority((*voters, place)):
                return Promote(place.member)
        return None

    def relieve(
        self, sound: frozenset[str], staying: Collection[str], full: Collection[str], zones: Mapping[str, str]
    ) -> Change | None:
        """Take out one that is to have no copy, where without it as many are `sound` as are to vote: they have all.

        Who leaves the cluster goes before those that are `staying`, also if it leads: an operation waits for that.
        """

        def is_enough(left: frozenset[str]) -> bool:
            apart = len({zones.get(node) for node in left}) >= len({zones.get(node) for node in self.wished.voters})
            return apart and len(left) >= max(len(self.wished.voters), COPIES_MIN)

        counting = [*self.configuration.voters, *(place for place in self.configuration.learners if place.returning)]
        spare = [place for place in counting if place.node not in self.wished.nodes and is_enough(sound - {place.node})]

        def rank(place: Place) -> tuple[bool, bool, bool]:
            return place.node in sound, place.node in staying, place.node not in full

        first = min(map(rank, spare), default=None)
        return self._removal([place for place in spare if rank(place) == first]) or self._removal(spare)

    def remove(self, awaited: frozenset[str]) -> Change | None:
        """Take the vote of one that is not wished: once nobody comes any more, or to make room for who waits."""
        voters = self.configuration.voters
        coming = (self.wished.voters - {place.node for place in voters}) & (self.reachable | awaited)
        is_full = len(voters) >= VOTERS_MAX and bool(self.wished.voters & self.ready)
        if coming and not is_full:
            # Who lost its disk has nothing to wait with, and joins again only once no shard names its former self.
            lost = awaited - self.wished.voters - self.reachable
            return self._removal([place for place in voters if place.node in lost])
        return self._removal([place for place in voters if place.node not in self.wished.voters])

    def release(self) -> Change | None:
        """Let one that was promised its vote back do without it where another has it by now."""
        returning = [place for place in self.configuration.learners if place.returning]
        found = [place for place in returning if place.node not in self.wished.voters]
        return Demote(found[0].member) if found else None

    def _removal(self, candidates: list[Place]) -> Change | None:
        voters = self.configuration.voters
        for place in sorted(candidates, key=lambda place: (place.node == self.leader, place.node in self.reachable)):
            left = tuple(other for other in voters if other != place)
            if left and self._has_majority(left):
                return Demote(place.member) if place.node in self.wished.nodes else Remove(place.member)
        return None

    def _has_majority(self, voters: tuple[Place, ...]) -> bool:
        return 2 * sum(place.node in self.reachable for place in voters) > len(voters)
