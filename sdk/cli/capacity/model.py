"""Sizes a cluster for a workload. `costs` has the measured values, and benchmarks/capacity.py checks the formulas.

With R replicas and N nodes left after the loss of one:

- A follower's CPU per message is interpolated by size from the reference costs of sending and of each group's delivery,
  times the measured ratio of the user's nodes to the reference. A leader takes twice as much.
- Up to 100 messages a second of each client but the first share no frame. Each adds the cost of its own frames, and its
  delivery is assumed to add as much as a transaction.
- A transaction with several topics has a message for each, which multiplies its deliveries and data. Sending it costs
  a measured multiple of a transaction with one topic. Beyond three topics, each adds as much as the third.
- With an outbox, a message costs a measured multiple of a plain publish, however many topics its transaction has. The
  senders are then the shippers, one for each database. Each gets 70% of the rate at which it uses one core.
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

import math
from bisect import bisect_left
from collections.abc import Sequence
from dataclasses import dataclass, replace

from tallymq._shared.cluster.shard_advice import shards_for
from tallymq.cli.capacity import costs

KINDS = ("transactions", "publish", "outbox")
NODES_MAX = 32
RATE_SHARE = 0.7
"""The part of the sustainable rate that a plan uses while one node is lost."""
DISK_SHARE = 0.8
DISK_FIXED_BYTES = 2 << 30
"""The log kept for followers, the free space below which writes are rejected, one segment and the reserve."""
LOG_TO_LIVE_MAX = 5
"""Segments with less live data than this ratio allows are compacted."""


@dataclass(frozen=True)
class Workload:
    """A steady stream of messages. `kind` is one of KINDS, and each of `groups` consumes every message."""

    rate: float
    size_bytes: int
    kind: str = "transactions"
    groups: int = 1
    replicas: int = 3
    clients: int = 1
    """The processes that send the messages, unless an outbox does. Each group is taken to have as many."""
    topics: int = 1
    """The topics of a transaction, with one message each. Rates and CPU times are then per transaction."""
    beside: bool = False
    """Whether those topics are on one shard."""
    databases: int = 1
    """With the kind "outbox": the outboxes that share the rate, each of which has one working shipper."""

    @property
    def stored_bytes(self) -> int:
        """What a replica stores for each unit of `rate`."""
        return self.topics * (self.size_bytes + costs.RECORD_BYTES)

    @property
    def shards_used(self) -> int:
        """The shards that share the work of one transaction."""
        return 1 if self.beside else self.topics

    @property
    def lone_share(self) -> float:
        """The part of the messages for which the clients pay frames of their own."""
        return self._lone_share_of(self.clients)

    @property
    def lone_sent_share(self) -> float:
        """The same for sending alone. With an outbox, one shipper sends for all the processes of its database."""
        return self._lone_share_of(self.databases if self.kind == "outbox" else self.clients)

    def _lone_share_of(self, processes: int) -> float:
        # The reference costs include the frames of the first process.
        frames_per_s = (processes - 1) * costs.CLIENT_FRAMES_PER_S
        return frames_per_s / max(frames_per_s, self.rate, 1)

    @property
    def reference_us(self) -> float:
        """A follower's CPU time per message on the reference machine."""
        delivery_us = self._at_size(costs.DELIVERY_US) + self.lone_share * costs.LONE_DELIVERY_US
        return self._sending_us + self.topics * self.groups * delivery_us

    @property
    def _sending_us(self) -> float:
        if self.kind == "outbox":
            # The shipper publishes each topic's rows by themselves, so no decision spans several shards.
            shared_us = self.topics * costs.OUTBOX_NODES_RATIO * self._at_size(costs.MESSAGE_US["publish"])
            lone_us = self.topics * costs.LONE_US["publish"]
        else:
            one_topic_us = self._at_size(costs.MESSAGE_US[self.kind])
            shared_us = self._for_topics(costs.SHARED_TOPICS_MS[self.beside]) * one_topic_us
            lone_us = self._for_topics(costs.LONE_TOPICS_MS[self.beside]) * costs.LONE_US[self.kind]
        return shared_us + self.lone_sent_share * lone_us

    @property
    def shipper_us(self) -> float:
        """The outbox shipper's own CPU time for each unit of `rate`, on the reference machine."""
        # The ratio refers to three nodes, which are a leader that counts twice and two followers.
        return self.topics * costs.OUTBOX_SHIPPER_RATIO * 4 * self._at_size(costs.MESSAGE_US["publish"])

    def _for_topics(self, costs_ms: tuple[float, float, float]) -> float:
        """Return the cost of sending a transaction, as a multiple of that with one topic."""
        measured = min(self.topics, len(costs_ms))
        further_ms = (self.topics - measured) * (costs_ms[-1] - costs_ms[-2])
        return (costs_ms[measured - 1] + further_ms) / costs_ms[0]

    def _at_size(self, values: tuple[float, float, float]) -> float:
        """Interpolate between SIZES_BYTES, and extend the nearest line beyond them."""
        low = int(self.size_bytes > costs.SIZES_BYTES[1])
        slope = max(0.0, values[low + 1] - values[low]) / (costs.SIZES_BYTES[low + 1] - costs.SIZES_BYTES[low])
        return values[low] + slope * (self.size_bytes - costs.SIZES_BYTES[low])

    def efficiency(self, nodes: int) -> float:
        """Return what a node of a cluster of this size carries, as a share of what it would in a cluster of three."""
        if nodes <= max(self.replicas, costs.MEASURED_NODES[0]):
            return 1.0
        shared = _efficiency(costs.SHARED_EFFICIENCY, nodes)
        lone = _efficiency(costs.LONE_EFFICIENCY, nodes)
        lone_share = max(self.lone_sent_share, self.lone_share if self.groups else 0.0)
        return shared + lone_share * (lone - shared)

    def slowdown(self, cluster_cpu_us: float, nodes: int) -> float:
        """Return the ratio to the reference machine of a cluster whose nodes together took this long per message."""
        return cluster_cpu_us * self.efficiency(nodes) / (self.replicas + 1) / self.reference_us


def _efficiency(measured: Sequence[float], nodes: int) -> float:
    """Interpolate between MEASURED_NODES. Beyond them, each doubling loses the same share as on average up to there."""
    sizes = costs.MEASURED_NODES
    if nodes > sizes[-1]:
        return math.pow(measured[-1], math.log(nodes / sizes[0], sizes[-1] / sizes[0]))
    high = bisect_left(sizes, nodes)
    part = (nodes - sizes[high - 1]) / (sizes[high] - sizes[high - 1])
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
    shipper_rate: int | None
    """The most that one database's outbox should get, with the same headroom. None without an outbox."""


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
    spare = max(costs.PADDING_SHARE_MIN, 1 - workload.rate / sustainable_rate(workload, slowdown, nodes))
    padding = min(
        costs.PADDING_BYTES_PER_MESSAGE * workload.shards_used * node_rate, costs.PADDING_BYTES_PER_S * spare / slowdown
    )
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
    shipper_rate = math.floor(RATE_SHARE * 1e6 / (workload.shipper_us * slowdown))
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
        shipper_rate=shipper_rate if workload.kind == "outbox" else None,
    )
