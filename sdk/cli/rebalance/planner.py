"""Plans the shards, queues and leaders that share a cluster's work evenly, and names what stands in the way."""

from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, replace

from tallymq._base.topics import QUEUES_MAX
from tallymq._shared.cluster.shard_advice import shards_for
from tallymq._shared.cluster.uneven_load import FIXED_SENDERS, wider_topic_advice
from tallymq.cli.rebalance.leaders import Transfers, place_leaders
from tallymq.cli.rebalance.model import ClusterLoad, Shard, TopicLoad

TOLERANCE = 0.2
"""A node may do this much more than an even share before anything is changed."""
GOAL = 0.1
"""Once something is changed, the plan aims at this tolerance. The gap keeps a second run from acting on noise."""
REPLICATION_FACTOR_MIN = 3


@dataclass(frozen=True)
class Plan:
    """A cluster as it is, and as it is expected to be."""

    before: ClusterLoad
    after: ClusterLoad

    @property
    def is_empty(self) -> bool:
        """Whether there is nothing to do."""
        return self.before == self.after

    @property
    def grown_topics(self) -> list[tuple[TopicLoad, TopicLoad]]:
        """Each topic that gets queues, before and after."""
        return [(old, new) for old, new in zip(self.before.topics, self.after.topics, strict=True) if old != new]

    @property
    def fills_added_shards(self) -> bool:
        """Whether the plan adds shards, and each of them gets a queue."""
        added = range(len(self.before.shards), len(self.after.shards))
        return bool(added) and self.after.queue_shards.issuperset(added)

    @property
    def transfers(self) -> Transfers:
        """The new leaders of existing shards."""
        pairs = enumerate(zip(self.before.shards, self.after.shards, strict=False))
        return {number: new.leader for number, (old, new) in pairs if old.leader != new.leader}


def make_plan(cluster: ClusterLoad) -> Plan:
    """Return the plan for a cluster. The plan for its result is empty."""
    on_present_shards = _settled(cluster)
    if not on_present_shards.overloaded(TOLERANCE):
        return Plan(cluster, on_present_shards)
    gain_min = cluster.gain_min(TOLERANCE if on_present_shards == cluster else GOAL)
    # The second start is what the next run would find. If that run would add shards, this one does.
    for start in (cluster, on_present_shards):
        trial = Plan(start, _settled(_with_enough_shards(start)))
        # Shards cannot be removed again, so each new one must get a queue, and the work must be shared better.
        if trial.fills_added_shards and on_present_shards.imbalance - trial.after.imbalance > gain_min:
            return Plan(cluster, _spread_over_more_shards(cluster, {topic.name for topic, _ in trial.grown_topics}))
    return Plan(cluster, on_present_shards)


def _spread_over_more_shards(cluster: ClusterLoad, names: set[str]) -> ClusterLoad:
    """Add the shards, and then grow each of these topics in one step, as the command does."""
    grown = _with_enough_shards(cluster)
    for topic in cluster.topics:
        if topic.name in names:
            grown = grown.with_queues(topic.name, _spread_queues(topic, grown))
    return _settled(grown)


def _settled(cluster: ClusterLoad) -> ClusterLoad:
    """Return the cluster once nothing is left to do on the shards that there are."""
    while _balanced(cluster, TOLERANCE) != cluster:
        cluster = _balanced(cluster, GOAL)
    return cluster


def _balanced(cluster: ClusterLoad, tolerance: float) -> ClusterLoad:
    """Place leaders and add queues, on the shards that there are."""
    while True:
        # Leaders come first, because queues cannot be removed again.
        cluster = cluster.with_leaders(place_leaders(cluster, tolerance))
        grown = _with_more_queues(cluster, tolerance)
        if grown == cluster:
            return cluster
        cluster = grown


def _with_enough_shards(cluster: ClusterLoad) -> ClusterLoad:
    """Add shards, and estimate their places. The cluster chooses those itself."""
    shards = list(cluster.shards)
    while len(cluster.nodes) > 1 and len(shards) < shards_for(len(cluster.nodes)):
        held = Counter(voter for shard in shards[1:] for voter in shard.voters)
        led = Counter(shard.leader for shard in shards[1:])
        voters = _new_voters(cluster, held)
        leader = min([node for node in voters if node not in cluster.drained] or voters, key=led.__getitem__)
        shards.append(Shard(leader, tuple(voters)))
    return replace(cluster, shards=tuple(shards))


def _new_voters(cluster: ClusterLoad, held: Counter[str]) -> list[str]:
    """Choose as the cluster does: spread over the zones first, and then on the nodes that hold the fewest replicas."""
    voters: list[str] = []
    in_zone = Counter[str | None]()
    for _ in range(min(cluster.replication_factor, len(cluster.nodes))):
        others = [node for node in cluster.nodes if node not in voters]
        chosen = min(others, key=lambda node: (in_zone[cluster.zones.get(node)], held[node]))
        voters.append(chosen)
        in_zone[cluster.zones.get(chosen)] += 1
    return voters


def _with_more_queues(cluster: ClusterLoad, tolerance: float) -> ClusterLoad:
    """Spread topics, the busiest first, for as long as a node is overloaded."""
    for topic in sorted(cluster.topics, key=lambda each: -each.rate):
        if topic.is_busy and not topic.obstacle and cluster.overloaded(tolerance):
            grown = cluster.with_queues(topic.name, _spread_queues(topic, cluster))
            if grown.queue_shards != cluster.queue_shards:
                # The shards that were empty have not been placed yet, and one node may lead them all.
                grown = grown.with_leaders(place_leaders(grown, tolerance))
            # About the gain of taking the topic from a node that is `tolerance` above the others.
            gain_min = tolerance * cluster.even_share * topic.rate / cluster.rate / 2
            if cluster.imbalance - grown.imbalance > gain_min:
                cluster = grown
    return cluster


def _spread_queues(topic: TopicLoad, cluster: ClusterLoad) -> tuple[int, ...]:
    """Return the shard of each queue once a topic has enough of them to load the nodes evenly.

    The cluster puts a new queue on the shard that the topic uses least, so the shards fill level by level. One queue
    for each shard is often too few, because the existing queues share a few shards and stay there.
    """
    shards = range(0 if cluster.metadata_takes_queues else 1, len(cluster.shards))
    counts = Counter(topic.queue_shards)
    fullest = max(counts.values())
    queues = topic.queue_shards
    for level in range(1, fullest + 1):
        added = tuple(shard for shard in shards if counts[shard] < level)
        if len(queues) + len(added) > QUEUES_MAX:
            break
        queues += added
        if (fullest - level) / len(queues) <= TOLERANCE * cluster.even_share:
            break
    return queues


def limitations(cluster: ClusterLoad) -> Iterator[str]:
    """Yield what keeps a rebalanced cluster from sharing its work evenly, and what the operator can do."""
    if REPLICATION_FACTOR_MIN < len(cluster.nodes) <= cluster.replication_factor:
        yield (
            "Every node holds every shard, so added nodes add little capacity. "
            "`tallymq shard set-replication-factor 3` changes that; a shard then tolerates the loss of one node."
        )
    for node in sorted(cluster.drained):
        yield f"{node} is drained, so it leads nothing. `tallymq node undrain {node}` changes that."
    if not any(topic.is_busy for topic in cluster.topics):
        yield "Each topic has too little traffic to get more queues. Run this again under the usual load."
        return
    overloaded = cluster.overloaded(TOLERANCE)
    explained = {node for node in overloaded if _is_in_small_zone(node, cluster)}
    for node in sorted(explained):
        yield (
            f"The share of {node} stays high. Its zone has fewer nodes than others, but a replica of every shard. "
            "Add a node to that zone."
        )
    for topic in cluster.topics:
        # The nodes on which this topic weighs more than an evenly spread one would.
        nodes = set(overloaded).intersection(replace(cluster, topics=(topic,)).overloaded(TOLERANCE))
        if topic.obstacle and nodes:
            explained |= nodes
            yield f"Topic {topic.name} gets no queues, because {topic.obstacle}. {_remedy(topic, cluster)}".rstrip()
    if unexplained := [node for node in overloaded if node not in explained]:
        yield (
            f"The share of {', '.join(unexplained)} stays high. "
            "Existing queues never move, and each topic is too quiet for more, or would gain too little from them."
        )


def _is_in_small_zone(node: str, cluster: ClusterLoad) -> bool:
    """Return whether the node's zone holds every shard, and has too few nodes to do so with an even share each."""
    peers = {each for each in cluster.nodes if cluster.zones.get(each) == cluster.zones.get(node)}
    holds_every_shard = all(peers.intersection(shard.voters) for shard in cluster.shards[1:])
    is_forced = len(set(cluster.zones.values())) <= cluster.replication_factor
    return holds_every_shard and is_forced and len(peers) * cluster.replication_factor < len(cluster.nodes)


def _remedy(topic: TopicLoad, cluster: ClusterLoad) -> str:
    if topic.has_unused_queues:
        return FIXED_SENDERS
    if topic.queue_weights:
        return "A few of its queues carry most of its messages."
    if topic.ordered_by_key:
        return wider_topic_advice(len(cluster.nodes), len(cluster.shards), ordered_by_key=True)
    queues = len(_spread_queues(topic, cluster))
    if queues > len(topic.queue_shards) and not topic.has_priorities:
        return f"If that does no harm, run `tallymq topic update {topic.name} --queues {queues}`."
    return ""
