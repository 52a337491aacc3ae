"""Places leaders by their traffic.

The nodes' own balancer evens out the number of leaderships, and would undo a placement with uneven numbers. So a node
that takes a busy shard passes a quiet one on, along a chain of nodes that leaves the numbers as even as they were.
Like that balancer, this module counts only the shards that have queues. It leaves the empty ones to the balancer.
"""

import heapq
from collections import defaultdict
from collections.abc import Iterator

from tallymq.cli.rebalance.model import FOLLOWER_COST, METADATA_SHARD, ClusterLoad

Transfers = dict[int, str]
"""The new leader of each shard that moves."""


def place_leaders(cluster: ClusterLoad, tolerance: float) -> Transfers:
    """Return the transfers that even out first the numbers of leaderships, and then the work."""
    transfers: Transfers = {}
    placed = cluster
    while step := _even_numbers(placed) or _even_work(placed, tolerance):
        transfers |= step
        placed = placed.with_leaders(step)
    return {number: node for number, node in transfers.items() if node != cluster.shards[number].leader}


def _even_numbers(cluster: ClusterLoad) -> Transfers:
    """Return a chain from a node that leads too many shards to one that leads too few, if there is one."""
    counts = _leadership_counts(cluster)
    links = _links(cluster)
    for source in sorted(counts, key=counts.__getitem__, reverse=True):
        chains = [chain for end, chain in _chains(cluster, links, source).items() if counts[source] - counts[end] > 1]
        if chains:
            return max(chains, key=lambda each: _gain(cluster, each))
    return {}


def _even_work(cluster: ClusterLoad, tolerance: float) -> Transfers:
    """Return the exchange that helps most, unless it is not worth the pause that each transfer causes."""
    best: Transfers = max(_exchanges(cluster, tolerance), key=lambda each: _gain(cluster, each), default={})
    return best if _gain(cluster, best) > cluster.gain_min(tolerance) else {}


def _exchanges(cluster: ClusterLoad, tolerance: float) -> Iterator[Transfers]:
    """Yield the ways to take a shard from an overloaded node that keep the numbers of leaderships even."""
    overloaded = cluster.overloaded(tolerance)
    counts = _leadership_counts(cluster)
    links = _links(cluster)
    chains = {node: _chains(cluster, links, node) for node in counts}
    for number, source, target in _possible_transfers(cluster):
        if source in overloaded and cluster.leader_work[number]:
            for end, chain in chains[target].items():
                if number not in chain and (end == source or counts[source] - counts[end] >= 1):
                    yield {number: target, **chain}


def _gain(cluster: ClusterLoad, transfers: Transfers) -> float:
    """Return by how much these transfers lower the cluster's `imbalance`."""
    changes = defaultdict[str, float](float)
    for number, target in transfers.items():
        work = cluster.leader_work[number] * (1 - FOLLOWER_COST)
        changes[cluster.shards[number].leader] -= work
        changes[target] += work
    return sum(cluster.shares[node] ** 2 - (cluster.shares[node] + change) ** 2 for node, change in changes.items())


def _leadership_counts(cluster: ClusterLoad) -> dict[str, float]:
    counts = dict.fromkeys(cluster.nodes, 0.0)
    for number in cluster.queue_shards:
        # Whether the balancer counts the metadata shard depends on how the cluster began. A half suits both ways.
        counts[cluster.shards[number].leader] += 0.5 if number == METADATA_SHARD else 1
    return counts


def _possible_transfers(cluster: ClusterLoad) -> Iterator[tuple[int, str, str]]:
    """Yield each shard that has queues, its leader and a node that could lead it. The metadata shard stays."""
    for number in sorted(cluster.queue_shards):
        shard = cluster.shards[number]
        for voter in shard.voters:
            if number != METADATA_SHARD and voter != shard.leader and voter not in cluster.drained:
                yield number, shard.leader, voter


def _links(cluster: ClusterLoad) -> dict[str, dict[str, int]]:
    """Return the quietest shard that each node could pass to each other node."""
    links: dict[str, dict[str, int]] = {node: {} for node in cluster.nodes}
    for number, source, target in _possible_transfers(cluster):
        known = links[source].get(target, number)
        links[source][target] = min(known, number, key=cluster.leader_work.__getitem__)
    return links


def _chains(cluster: ClusterLoad, links: dict[str, dict[str, int]], start: str) -> dict[str, Transfers]:
    """Return the chain that moves the least work from `start` to each node that it can reach (Dijkstra)."""
    chains: dict[str, Transfers] = {}
    frontier: list[tuple[float, int, str, list[tuple[int, str]]]] = [(0.0, 0, start, [])]
    while frontier:
        work, length, node, chain = heapq.heappop(frontier)
        if node in chains:
            continue
        chains[node] = dict(chain)
        for target, number in links[node].items():
            longer = [*chain, (number, target)]
            heapq.heappush(frontier, (work + cluster.leader_work[number], length + 1, target, longer))
    return chains
