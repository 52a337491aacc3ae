"""Computes where a shard's replicas belong, and the next membership change that leads there.

The functions are pure and stateless, so a new leader resumes from the shard's configuration alone.

- A new replica is added and promoted before an old replica is removed, so the number of voters never falls below the
  lower of its initial and its final value. Only a shard at `VOTERS_MAX` removes a voter first. Removing a departing
  node waits for an unreachable desired node only if the caller lists that node as awaited.
- No change may leave the voters without a reachable majority.
- Unreachable voters are removed first and the leader last.
- A desired non-voting replica is a permanent learner. A voter whose vote moves elsewhere is demoted and keeps its data.
- Replicas are swapped one for one: an unwanted replica is removed as soon as enough other voters are healthy, even if
  more are still to be added, because the new replicas may be waiting for the disk space that removals free. The
  remaining replicas must span as many zones as the desired replicas.
"""

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import NamedTuple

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

REPLICATION_FACTOR_MIN = 3
"""Healthy voters that must remain when a replica is removed before all of its replacements have been added."""


@dataclass(frozen=True, slots=True)
class NodePlace:
    """A node that can hold replicas, and its failure zone ("" if zones are not used)."""

    name: str
    zone: str = ""


class DesiredMembers(NamedTuple):
    """A shard's desired voters and learners, by node name."""

    voters: frozenset[str]
    learners: frozenset[str] = frozenset()

    @property
    def nodes(self) -> frozenset[str]:
        """All nodes that should hold a replica."""
        return self.voters | self.learners


def desired_voters(nodes: Sequence[NodePlace], shard: int, replication_factor: int = VOTERS_MAX) -> frozenset[str]:
    """Return a shard's desired voters: `replication_factor` nodes spread over the zones, or all if there are fewer.

    The metadata shard has up to five voters regardless of `replication_factor`.
    """
    count = VOTERS_MAX if shard == METADATA_SHARD else replication_factor
    if len(nodes) <= count:
        return frozenset(node.name for node in nodes)
    zones: dict[str, list[str]] = {}
    for node in sorted(nodes, key=lambda node: (node.zone, node.name)):
        zones.setdefault(node.zone, []).append(node.name)
    # Take one node from each zone in turn. Each shard starts at a different offset to balance the load.
    rings = [_rotated(names, shard // len(zones)) for names in _rotated(list(zones.values()), shard)]
    longest = max(map(len, rings))
    dealt = [ring[place] for place in range(longest) for ring in rings if place < len(ring)]
    return frozenset(dealt[:count])


def desired_members(nodes: Sequence[NodePlace], shard: int, replication_factor: int = VOTERS_MAX) -> DesiredMembers:
    """Return a shard's desired voters and learners.

    Every node reads its own replica of the metadata shard, so all nodes that do not vote in it are learners.
    """
    voters = desired_voters(nodes, shard, replication_factor)
    return DesiredMembers(voters, frozenset(node.name for node in nodes if shard == METADATA_SHARD) - voters)


def _rotated[Item](items: list[Item], by: int) -> list[Item]:
    cut = by % len(items)
    return items[cut:] + items[:cut]


def is_as_desired(configuration: Configuration, desired: DesiredMembers) -> bool:
    """Return whether a shard has the desired voters and learners, and no learner is due to regain its vote."""
    return (
        {place.node for place in configuration.voters} == desired.voters
        and {place.node for place in configuration.learners} == desired.learners
        and not any(place.returning for place in configuration.learners)
    )


def interim_voters(
    configuration: Configuration,
    desired: frozenset[str],
    staying: Collection[str],
    ready: Collection[str],
    awaited: Collection[str] = (),
) -> frozenset[str]:
    """Return the voters to aim for now: the desired voters, plus the current voters that are `staying` in the cluster.

    Current voters are kept until all desired nodes vote, because a desired node may be permanently down. At
    `VOTERS_MAX`, a current voter is removed only to make room for a `ready` learner, which is reachable and caught up.
    Below that limit, a learner that is due to regain its vote is kept too, since it may be rebuilt before a new replica
    is. An `awaited` node that is not desired yet still has to join, for example after losing its disk.
    """
    voters = {place.node for place in configuration.voters}
    has_all = desired <= voters and desired.issuperset(awaited)
    if has_all or (len(voters) >= VOTERS_MAX and not desired.isdisjoint(ready)):
        return desired
    returning = {place.node for place in configuration.learners if place.returning}
    kept = voters | returning if len(voters) < VOTERS_MAX else voters
    return desired | kept & set(staying)


def successors(led: Mapping[int, Collection[str]], leading: Mapping[str, int]) -> dict[int, str]:
    """Choose a new leader for each shard, spreading leaderships evenly.

    `led` maps each shard to its candidates and `leading` counts the shards that each node already leads. Shards without
    a candidate are omitted.
    """
    load, found = dict(leading), dict[int, str]()
    # Assign the shards with the fewest candidates first.
    for shard in sorted(led, key=lambda shard: (len(led[shard]), shard)):
        if led[shard]:
            found[shard] = min(led[shard], key=lambda node: (load.get(node, 0), node))
            load[found[shard]] = load.get(found[shard], 0) + 1
    return found


def next_change(
    configuration: Configuration,
    places: Mapping[str, Member],
    desired: DesiredMembers,
    leader: str,
    has_caught_up: Callable[[str], bool],
    reachable: Collection[str],
    awaited: Collection[str] = (),
    full: Collection[str] = (),
    zones: Mapping[str, str] | None = None,
) -> Change | None:
    """Return the next change to propose, or None if the shard is done or has to wait.

    If the change removes the leader, transfer leadership first; the next leader computes the same change.

    Args:
        configuration: The shard's configuration, which must be applied.
        places: The nodes that stay in the cluster, with their addresses.
        desired: The desired members. If it has no voters, nothing is changed.
        leader: The leader's node.
        has_caught_up: Whether a node's replica is current enough to be promoted.
        reachable: The nodes that the leader hears from.
        awaited: Nodes for which even a departing node's removal waits while they are unreachable. Other desired nodes
            may be permanently down. An awaited node that is not desired yet will be desired once it joins. Until then
            the staying nodes keep their replicas.
        full: Nodes with full disks, whose replicas are removed first.
        zones: Each node's zone, if zones are used.
    """
    if not desired.voters:
        return None
    reachable = frozenset(reachable) | {leader}
    learners = [place.node for place in configuration.learners]
    ready = frozenset(node for node in learners if node in reachable and has_caught_up(node))
    sound = frozenset(
        place.node
        for place in configuration.voters
        if place.node == leader or (place.node in reachable and has_caught_up(place.node))
    )
    for_now = DesiredMembers(interim_voters(configuration, desired.voters, places, ready, awaited), desired.learners)
    now = _Planner(configuration, for_now, leader, reachable, ready)
    # `remove_surplus` needs the final target, because the interim target still includes the replicas to be removed.
    return (
        now.drop_learner()
        or now.add_learner(places)
        or now.promote()
        or replace(now, desired=desired).remove_surplus(sound, places, full, zones or {})
        or now.remove(frozenset(awaited))
        or now.release()
    )


@dataclass(frozen=True, slots=True)
class _Planner:
    """A shard's current and target members. `ready` holds the learners that could be promoted now."""

    configuration: Configuration
    desired: DesiredMembers
    leader: str
    reachable: frozenset[str]
    ready: frozenset[str]

    def drop_learner(self) -> Change | None:
        """Remove a learner that is no longer desired. This does not affect the quorum."""
        found = [place for place in self.configuration.learners if place.node not in self.desired.nodes]
        return Remove(found[0].member) if found else None

    def add_learner(self, places: Mapping[str, Member]) -> Change | None:
        """Add a desired node as a learner. Unreachable nodes are skipped."""
        if len(self.configuration.learners) >= LEARNERS_MAX:
            return None
        members = {place.node for place in self.configuration.places}
        for name in sorted((self.desired.nodes - members) & self.reachable & places.keys()):
            return AddLearner(name, places[name].host, places[name].port)
        return None

    def promote(self) -> Change | None:
        """Promote a learner that has caught up."""
        voters = self.configuration.voters
        if len(voters) >= VOTERS_MAX:
            return None
        for place in self.configuration.learners:
            if place.node in self.desired.voters & self.ready and self._has_majority((*voters, place)):
                return Promote(place.member)
        return None

    def remove_surplus(
        self, sound: frozenset[str], staying: Collection[str], full: Collection[str], zones: Mapping[str, str]
    ) -> Change | None:
        """Remove an unwanted replica if enough other voters are `sound` (reachable and caught up).

        The replica of a departing node is removed before the replicas of `staying` nodes, even if it leads, because a
        node operation is waiting for that removal.
        """

        def is_enough(left: frozenset[str]) -> bool:
            apart = len({zones.get(node) for node in left}) >= len({zones.get(node) for node in self.desired.voters})
            return apart and len(left) >= max(len(self.desired.voters), REPLICATION_FACTOR_MIN)

        counting = [*self.configuration.voters, *(place for place in self.configuration.learners if place.returning)]
        surplus = [
            place for place in counting if place.node not in self.desired.nodes and is_enough(sound - {place.node})
        ]

        def rank(place: Place) -> tuple[bool, bool, bool]:
            return place.node in sound, place.node in staying, place.node not in full

        first = min(map(rank, surplus), default=None)
        return self._removal([place for place in surplus if rank(place) == first]) or self._removal(surplus)

    def remove(self, awaited: frozenset[str]) -> Change | None:
        """Remove or demote an unwanted voter, once no new voter is pending or to free a seat for a ready learner."""
        voters = self.configuration.voters
        coming = (self.desired.voters - {place.node for place in voters}) & (self.reachable | awaited)
        is_full = len(voters) >= VOTERS_MAX and bool(self.desired.voters & self.ready)
        if coming and not is_full:
            # A node that lost its disk has no data to keep, and can rejoin only after every shard drops its old ID.
            lost = awaited - self.desired.voters - self.reachable
            return self._removal([place for place in voters if place.node in lost])
        return self._removal([place for place in voters if place.node not in self.desired.voters])

    def release(self) -> Change | None:
        """Make a returning learner a permanent learner if it is no longer a desired voter."""
        returning = [place for place in self.configuration.learners if place.returning]
        found = [place for place in returning if place.node not in self.desired.voters]
        return Demote(found[0].member) if found else None

    def _removal(self, candidates: list[Place]) -> Change | None:
        voters = self.configuration.voters
        for place in sorted(candidates, key=lambda place: (place.node == self.leader, place.node in self.reachable)):
            left = tuple(other for other in voters if other != place)
            if left and self._has_majority(left):
                return Demote(place.member) if place.node in self.desired.nodes else Remove(place.member)
        return None

    def _has_majority(self, voters: tuple[Place, ...]) -> bool:
        return 2 * sum(place.node in self.reachable for place in voters) > len(voters)
