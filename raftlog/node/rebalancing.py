"""Adapts a placement of replicas to other nodes, more shards or another replication factor, with few moves.

In order of priority: a shard's replicas are spread as evenly as possible over the zones, the nodes hold equally many
replicas, and replicas stay where they are. Every node computes this for itself, so the result must be deterministic,
and the same in every release.

New shards are the exception: one node places them, and stores the result. They go to *teams*, which are nodes that
share shards already. A node then exchanges entries with few peers, so that more of them share a write and a group
commit. It is also less likely that two lost nodes have a shard in common.
"""

from collections import Counter
from collections.abc import Collection, Iterator, Sequence
from functools import partial
from itertools import permutations

import xxhash

from tallymq.raftlog.node.placement import NodePlace


def rebalance(
    voters: Sequence[Collection[str]], nodes: Sequence[NodePlace], replication_factor: int
) -> list[frozenset[str]]:
    """Return each shard's new voters among `nodes`, given its present `voters`. A new shard has no present voters."""
    table = _Table(voters, nodes)
    for shard in range(len(voters)):
        table.resize(shard, min(replication_factor, len(nodes)))
        table.spread_over_zones(shard)
    while table.level():
        pass
    return [frozenset(each) for each in table.voters]


class _Table:
    """A placement that is being changed, indexed by shard and by node."""

    def __init__(self, before: Sequence[Collection[str]], nodes: Sequence[NodePlace]) -> None:
        self._before = before
        self._zones = {node.name: node.zone for node in nodes}
        self._has_zones = len({*self._zones.values()}) > 1
        self.voters = [self._zones.keys() & each for each in before]
        self._held = {name: {at for at, each in enumerate(before) if name in each} for name in sorted(self._zones)}
        self._shared = Counter(pair for each in self.voters for pair in permutations(each, 2))
        """The number of shards that two nodes have in common."""

    def resize(self, shard: int, count: int) -> None:
        """Add or drop replicas until a shard has `count`."""
        while len(self.voters[shard]) > count:
            self._drop(shard, self._worst_voter(shard))
        while len(self.voters[shard]) < count:
            self._add(shard, self._best_outsider(shard))

    def spread_over_zones(self, shard: int) -> None:
        """Move a shard's replicas to zones that hold at least two fewer of the shard's replicas."""
        while self._has_zones and len(self.voters[shard]) < len(self._zones):
            source = self._worst_voter(shard)
            if self._in_zone(shard, source) < 2:
                return
            target = self._best_outsider(shard)
            if self._in_zone(shard, source) - self._in_zone(shard, target) < 2:
                return
            self._drop(shard, source)
            self._add(shard, target)

    def level(self) -> bool:
        """Move replicas from the fullest nodes to the emptiest. Return whether any moved."""
        # Each pair of nodes resumes its search where it left off, which keeps thousands of moves fast.
        movable = {pair: self._movable(*pair) for pair in permutations(self._held, 2)}
        has_moved = False
        while move := next(((shard, *pair) for pair in self._uneven_pairs() for shard in movable[pair]), None):
            shard, source, target = move
            self._drop(shard, source)
            self._add(shard, target)
            has_moved = True
        return has_moved

    def _uneven_pairs(self) -> Iterator[tuple[str, str]]:
        by_load = sorted(self._held, key=lambda node: len(self._held[node]))
        for source in reversed(by_load):
            for target in by_load:
                if len(self._held[source]) - len(self._held[target]) < 2:
                    break
                yield source, target

    def _movable(self, source: str, target: str) -> Iterator[int]:
        """Yield the shards that can move from `source` to `target` without harming their spread over the zones.

        Shards whose move costs no additional copy come first.
        """

        def rank(shard: int) -> tuple[bool, bool, int]:
            return source in self._before[shard], target not in self._before[shard], _scatter(shard, target)

        is_same_zone = self._zones[source] == self._zones[target]
        for shard in sorted(self._held[source] - self._held[target], key=rank):
            is_possible = source in self.voters[shard] and target not in self.voters[shard]
            if is_possible and (is_same_zone or self._in_zone(shard, target) < self._in_zone(shard, source)):
                yield shard

    def _worst_voter(self, shard: int) -> str:
        return max(self.voters[shard], key=partial(self._crowding, shard))

    def _best_outsider(self, shard: int) -> str:
        rank = self._crowding if self._before[shard] else self._distance_from_team
        return min(self._zones.keys() - self.voters[shard], key=partial(rank, shard))

    def _distance_from_team(self, shard: int, node: str) -> tuple[int, int, int, str]:
        shared = sum([self._shared[node, voter] for voter in self.voters[shard]])
        # The name, unlike `_scatter`, breaks a tie in the same way for each shard, so the same teams form again.
        return self._in_zone(shard, node), len(self._held[node]), -shared, node

    def _crowding(self, shard: int, node: str) -> tuple[int, int, int]:
        return self._in_zone(shard, node), len(self._held[node]), _scatter(shard, node)

    def _in_zone(self, shard: int, node: str) -> int:
        """Count a shard's replicas in the zone of `node`."""
        return [self._zones[voter] for voter in self.voters[shard]].count(self._zones[node])

    def _add(self, shard: int, node: str) -> None:
        self._count_shared(shard, node, 1)
        self.voters[shard].add(node)
        self._held[node].add(shard)

    def _drop(self, shard: int, node: str) -> None:
        self.voters[shard].remove(node)
        self._held[node].remove(shard)
        self._count_shared(shard, node, -1)

    def _count_shared(self, shard: int, node: str, change: int) -> None:
        for voter in self.voters[shard]:
            self._shared[node, voter] += change
            self._shared[voter, node] += change


def _scatter(shard: int, node: str) -> int:
    """Break ties so that a node shares shards with many others, which then share its work when it fails."""
    return xxhash.xxh64_intdigest(node.encode(), shard)
