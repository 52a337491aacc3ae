"""A cluster as the planner sees it, and the estimate of each node's share of the work."""

from collections import defaultdict
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from functools import cached_property

METADATA_SHARD = 0
FOLLOWER_COST = 0.3
"""What a message costs a follower, relative to its leader. It was measured at 0.2 to 0.4."""


@dataclass(frozen=True)
class Shard:
    """Where a shard is."""

    leader: str
    voters: tuple[str, ...]


@dataclass(frozen=True)
class TopicLoad:
    """A topic's traffic."""

    name: str
    queue_shards: tuple[int, ...]
    rate: float
    """Messages stored and consumed per second."""
    is_busy: bool = True
    queue_weights: tuple[int, ...] = ()
    """How the traffic is divided among the queues; empty if evenly."""
    obstacle: str = ""
    """Why the topic must not get more queues, as a clause."""
    ordered_by_key: bool = False
    has_priorities: bool = False
    has_unused_queues: bool = False

    @cached_property
    def shard_rates(self) -> dict[int, float]:
        """The topic's rate on each of its shards."""
        weights = self.queue_weights or (1,) * len(self.queue_shards)
        unit = self.rate / sum(weights)
        rates = defaultdict[int, float](float)
        for shard, weight in zip(self.queue_shards, weights, strict=True):
            rates[shard] += unit * weight
        return dict(rates)


@dataclass(frozen=True)
class ClusterLoad:
    """The nodes, the shards in the order of their numbers, and the topics that have traffic."""

    nodes: tuple[str, ...]
    shards: tuple[Shard, ...]
    replication_factor: int
    topics: tuple[TopicLoad, ...] = ()
    drained: frozenset[str] = frozenset()
    metadata_takes_queues: bool = False
    zones: Mapping[str, str] = field(default_factory=dict)
    """Each node's zone, over which a shard's replicas are spread."""
    existing_queue_shards: frozenset[int] = frozenset()
    """The shards that had a queue when the cluster was read, also of a topic without traffic."""

    @cached_property
    def queue_shards(self) -> frozenset[int]:
        """The shards that have a queue, existing or planned. The others are empty."""
        return self.existing_queue_shards.union(*(topic.queue_shards for topic in self.topics))

    @property
    def even_share(self) -> float:
        """The share of each node that may lead, if all had the same."""
        return 1 / (len(self.nodes) - len(self.drained))

    @cached_property
    def rate(self) -> float:
        """The rate of all topics."""
        return sum(topic.rate for topic in self.topics)

    @cached_property
    def leader_work(self) -> list[float]:
        """For each shard, the share of the cluster's work that its leader does for it."""
        rates = [0.0] * len(self.shards)
        total = 0.0
        for topic in self.topics:
            for number, rate in topic.shard_rates.items():
                rates[number] += rate
                total += rate * (1 + FOLLOWER_COST * (len(self._replicas(number)) - 1))
        return [rate / (total or 1) for rate in rates]

    @cached_property
    def shares(self) -> dict[str, float]:
        """Each node's share of the work, as a leader and as a follower. All are 0 without traffic."""
        shares = dict.fromkeys(self.nodes, 0.0)
        for number, work in enumerate(self.leader_work):
            for node in self._replicas(number):
                shares[node] += work if node == self.shards[number].leader else FOLLOWER_COST * work
        return shares

    @property
    def imbalance(self) -> float:
        """The sum of the squared shares. Unlike the highest share, it also falls if the second busiest node gains."""
        return sum(share**2 for share in self.shares.values())

    def gain_min(self, tolerance: float) -> float:
        """Return by how much `imbalance` falls if two nodes that are `tolerance` apart are evened out."""
        return (tolerance * self.even_share) ** 2 / 2

    def overloaded(self, tolerance: float) -> list[str]:
        """Return the nodes whose share exceeds an even one by more than this fraction."""
        return [node for node, share in self.shares.items() if round(share / self.even_share - 1, 6) > tolerance]

    def with_leaders(self, leaders: Mapping[int, str]) -> ClusterLoad:
        """Return the cluster after these transfers."""
        shards = list(self.shards)
        for number, leader in leaders.items():
            shards[number] = replace(shards[number], leader=leader)
        return replace(self, shards=tuple(shards))

    def with_queues(self, name: str, queue_shards: tuple[int, ...]) -> ClusterLoad:
        """Return the cluster after a topic without keys has grown to these queues."""
        topics = (replace(each, queue_shards=queue_shards) if each.name == name else each for each in self.topics)
        return replace(self, topics=tuple(topics))

    def _replicas(self, number: int) -> tuple[str, ...]:
        return self.nodes if number == METADATA_SHARD else self.shards[number].voters
