"""Sizes a cluster for a workload. benchmarks/capacity.py checks the formulas.

With R replicas and N nodes left after the loss of one:

- A follower's CPU per message is interpolated by size from the reference costs of sending and of each group's delivery,
  times the measured ratio of the user's nodes to the reference. A leader takes twice as much.
- Up to 100 messages a second of each client but the first share no frame. Each adds the cost of its own frames, and its
  delivery is assumed to add as much as a transaction.
- A transaction with several topics has a message for each, which multiplies its deliveries and data. Sending it costs
  a measured multiple of a transaction with one topic. Beyond three topics, each adds as much as the third.
- A topic on one shard gets 70% of the rate at which its leader uses one core.
- A node's share of the messages is R / N, and at most all. It leads 1 / N.
- The efficiency is what a node carries, as a share of what it would among three: the mean of the measured ratios
  without keys. Above 15 nodes it is extrapolated, with the same loss for each doubling.
- The sustainable rate is the rate at which each node uses one core, times the efficiency.
- The nodes are the fewest for which the workload is at most 70% of that rate. Beyond 32, they form several clusters.
- Three nodes get 4 shards. More get three per node, and shard 0.
- The data is each message's size plus 20 bytes, and the log's padding to 4 KiB per group commit: up to 10 kB per
  message and 1.2 MB/s, less as load grows, and at most five times the live data.
- The disk holds the data at 80% full, plus 2 GiB.
- A node receives its share. For the shards that it leads, it sends R - 1 replicas and one copy per group.
"""

from __future__ import annotations

import math
from bisect import bisect_left
from collections.abc import Sequence
from dataclasses import dataclass, replace

from tallymq._shared.cluster.shard_advice import shards_for

NODES_MAX = 32
RATE_SHARE = 0.7
"""The part of the sustainable rate that a plan uses while one node is lost."""
DISK_SHARE = 0.8
DISK_FIXED_BYTES = 2 << 30
"""The log kept for followers, the free space below which writes are rejected, one segment and the reserve."""

# CPU time of a follower on the reference machine, with 256 concurrent callers of the SDK. A leader takes twice as much.
# Larger messages also make for more group commits, so it is not linear. `benchmarks.capacity --fit` prints the values.
SIZES_BYTES = (64, 1024, 8192)
MESSAGE_US = {"transactions": (20.5, 25.0, 94.0), "publish": (9.0, 13.5, 68.0)}
DELIVERY_US = (20.0, 21.0, 32.0)
# What a message adds if it shares no frame. From 128 clients of one caller each, on Intel Xeon cores.
LONE_US = {"transactions": 330.0, "publish": 150.0}
LONE_DELIVERY_US = LONE_US["transactions"]
"""An estimate: a lease and an acknowledgement are two commands too."""
CLIENT_FRAMES_PER_S = 100
"""A client that sends more messages than this puts several into a frame, since a busy leader takes 10 ms to answer."""

# The nodes' CPU time in ms for a transaction with 1, 2 and 3 topics, by whether they are on one shard. Only the ratios
# are used. From the Python SDK with 16 callers, and with one. Two topics on one shard are interpolated.
SHARED_TOPICS_MS = {False: (2.6, 10.4, 17.2), True: (2.6, 6.25, 9.9)}
LONE_TOPICS_MS = {False: (9.3, 31.5, 42.2), True: (9.3, 11.5, 13.7)}

# The rate of one cluster, as a share of that of the same nodes in separate clusters of three. Each value is the mean of
# the runs without keys in benchmarks/results/scale_out/rounds.json.
MEASURED_NODES = (3, 6, 9, 15)
SHARED_EFFICIENCY = (1.0, 0.88, 0.88, 0.83)
LONE_EFFICIENCY = (1.0, 0.97, 0.86, 0.71)

RECORD_BYTES = 20
"""Log and store space per message besides its content."""
PADDING_BYTES_PER_MESSAGE = 10_000
"""The log pads each group commit to 4 KiB, and a lone message takes two or three group commits."""
PADDING_BYTES_PER_S = 1_200_000
"""The padding of a node that commits as often as it can. It falls as the node gets busier and its batches grow."""
PADDING_SHARE_MIN = 0.3
LOG_TO_LIVE_MAX = 5
"""Segments with less live data than this ratio allows are compacted."""


@dataclass(frozen=True)
class Workload:
    """A steady stream of messages. `kind` is a key of MESSAGE_US, and each of `groups` consumes every message."""

    rate: float
    size_bytes: int
    kind: str = "transactions"
    groups: int = 1
    replicas: int = 3
    clients: int = 1
    """The processes that send the messages. Each group is taken to have as many."""
    topics: int = 1
    """The topics of a transaction, with one message each. Rates and CPU times are then per transaction."""
    beside: bool = False
    """Whether those topics are on one shard."""

    @property
    def stored_bytes(self) -> int:
        """What a replica stores for each unit of `rate`."""
        return self.topics * (self.size_bytes + RECORD_BYTES)

    @property
    def shards_used(self) -> int:
        """The shards that share the work of one transaction."""
        return 1 if self.beside else self.topics

    @property
    def lone_share(self) -> float:
        """The part of the messages that pay for frames of their own. The reference costs include the first client's."""
        frames_per_s = (self.clients - 1) * CLIENT_FRAMES_PER_S
        return frames_per_s / max(frames_per_s, self.rate, 1)

    @property
    def reference_us(self) -> float:
        """A follower's CPU time per message on the reference machine."""
        deliveries = self.topics * self.groups
        shared_us = self._for_topics(SHARED_TOPICS_MS[self.beside]) * self._at_size(MESSAGE_US[self.kind])
        shared_us += deliveries * self._at_size(DELIVERY_US)
        lone_us = self._for_topics(LONE_TOPICS_MS[self.beside]) * LONE_US[self.kind] + deliveries * LONE_DELIVERY_US
        return shared_us + self.lone_share * lone_us

    def _for_topics(self, costs_ms: tuple[float, float, float]) -> float:
        """Return the cost of sending a transaction, as a multiple of that with one topic."""
        measured = min(self.topics, len(costs_ms))
        further_ms = (self.topics - measured) * (costs_ms[-1] - costs_ms[-2])
        return (costs_ms[measured - 1] + further_ms) / costs_ms[0]

    def _at_size(self, values: tuple[float, float, float]) -> float:
        """Interpolate between SIZES_BYTES, and extend the nearest line beyond them."""
        low = int(self.size_bytes > SIZES_BYTES[1])
        slope = max(0.0, values[low + 1] - values[low]) / (SIZES_BYTES[low + 1] - SIZES_BYTES[low])
        return values[low] + slope * (self.size_bytes - SIZES_BYTES[low])

    def efficiency(self, nodes: int) -> float:
        """Return what a node of a cluster of this size carries, as a share of what it would in a cluster of three."""
        if nodes <= max(self.replicas, MEASURED_NODES[0]):
            return 1.0
        shared, lone = _efficiency(SHARED_EFFICIENCY, nodes), _efficiency(LONE_EFFICIENCY, nodes)
        return shared + self.lone_share * (lone - shared)

    def slowdown(self, cluster_cpu_us: float, nodes: int) -> float:
        """Return the ratio to the reference machine of a cluster whose nodes together took this long per message."""
        return cluster_cpu_us * self.efficiency(nodes) / (self.replicas + 1) / self.reference_us


def _efficiency(measured: Sequence[float], nodes: int) -> float:
    """Interpolate between MEASURED_NODES. Beyond them, each doubling loses the same share as on average up to there."""
    if nodes > MEASURED_NODES[-1]:
        return math.pow(measured[-1], math.log(nodes / MEASURED_NODES[0], MEASURED_NODES[-1] / MEASURED_NODES[0]))
    high = bisect_left(MEASURED_NODES, nodes)
    part = (nodes - MEASURED_NODES[high - 1]) / (MEASURED_NODES[high] - MEASURED_NODES[high - 1])
    return measured[high - 1] + part * (measured[high] - measured[high - 1])


@dataclass(frozen=True)
class Plan:
    """The size of each of `clusters` equal clusters. The rates are of all of them; disk and network are per node."""

    clusters: int
    nodes: int
    shards: int
    sustainable_rate: int
    sustainable_rate_one_lost: int
    cpu_us: float
    """CPU time per message, of all replicas together."""
    data_bytes: int
    disk_bytes: int
    network_in_bytes_per_s: int
    network_out_bytes_per_s: int
    shard_rate: int
    """The most that a topic on one shard should get, which leaves its leader the same headroom as a node."""


def replica_share(replicas: int, nodes: int) -> float:
    """Return the part of a cluster's messages that one node stores."""
    return min(1.0, replicas / nodes)


def sustainable_rate(workload: Workload, slowdown: float, nodes: int) -> float:
    """Return the messages per second at which `nodes` evenly loaded nodes each use a whole core."""
    node_us = workload.reference_us * slowdown * (replica_share(workload.replicas, nodes) + 1 / nodes)
    return workload.efficiency(nodes) * 1e6 / node_us


def written_bytes_per_s(workload: Workload, slowdown: float, nodes: int) -> float:
    """Return how fast the data of one of `nodes` nodes grows, before any compaction."""
    node_rate = workload.rate * replica_share(workload.replicas, nodes)
    spare = max(PADDING_SHARE_MIN, 1 - workload.rate / sustainable_rate(workload, slowdown, nodes))
    padding = min(PADDING_BYTES_PER_MESSAGE * workload.shards_used * node_rate, PADDING_BYTES_PER_S * spare / slowdown)
    return node_rate * workload.stored_bytes + padding


def plan(workload: Workload, slowdown: float, retention_ms: int, disk_bytes_max: int | None = None) -> Plan:
    """Return the plan with the fewest clusters, and then the fewest nodes, that carries the load with one node lost.

    `disk_bytes_max` limits a node's disk. It must be well above DISK_FIXED_BYTES.
    """

    def sized(clusters: int, nodes: int) -> Plan:
        return _sized(workload, slowdown, retention_ms, clusters, nodes)

    def fits(found: Plan) -> bool:
        has_space = disk_bytes_max is None or found.disk_bytes <= disk_bytes_max
        return has_space and workload.rate <= RATE_SHARE * found.sustainable_rate_one_lost

    too_few, enough = 0, 1
    while not fits(sized(enough, NODES_MAX)):
        too_few, enough = enough, 2 * enough
    while enough - too_few > 1:
        middle = (too_few + enough) // 2
        too_few, enough = (too_few, middle) if fits(sized(middle, NODES_MAX)) else (middle, enough)
    return next(filter(fits, (sized(enough, nodes) for nodes in range(workload.replicas, NODES_MAX + 1))))


def _sized(workload: Workload, slowdown: float, retention_ms: int, clusters: int, nodes: int) -> Plan:
    rate, left = workload.rate / clusters, nodes - 1
    limit = sustainable_rate(workload, slowdown, left)
    # The other nodes take over a lost node's replicas, unless they already hold every shard.
    node_rate = rate * replica_share(workload.replicas, left)
    live_per_s = node_rate * workload.stored_bytes
    stored_per_s = written_bytes_per_s(replace(workload, rate=rate), slowdown, left)
    data_bytes = min(stored_per_s, LOG_TO_LIVE_MAX * live_per_s) * retention_ms / 1000
    copies_sent = workload.replicas - 1 + workload.groups
    return Plan(
        clusters=clusters,
        nodes=nodes,
        shards=shards_for(nodes),
        sustainable_rate=math.floor(clusters * sustainable_rate(workload, slowdown, nodes)),
        sustainable_rate_one_lost=math.floor(clusters * limit),
        cpu_us=round(workload.reference_us * slowdown * (workload.replicas + 1) / workload.efficiency(nodes), 1),
        data_bytes=math.ceil(data_bytes),
        disk_bytes=math.ceil(data_bytes / DISK_SHARE) + DISK_FIXED_BYTES,
        network_in_bytes_per_s=math.ceil(live_per_s),
        network_out_bytes_per_s=math.ceil(rate / left * copies_sent * workload.stored_bytes),
        shard_rate=math.floor(RATE_SHARE * 1e6 * workload.shards_used / (2 * workload.reference_us * slowdown)),
    )
