"""Reads what the planner needs: where the shards are, the topics' traffic, and which topics may get queues."""

import math
import time
from collections import Counter
from collections.abc import Collection, Sequence
from dataclasses import replace

from tallymq._base.topics import QUEUES_MAX
from tallymq._shared.cluster.zones import member_zones
from tallymq.admin import Admin, Flows, Queue, Topic
from tallymq.cli.admin import CommandAdmin
from tallymq.cli.command import Run
from tallymq.cli.exits import Exit
from tallymq.cli.failure import Failure
from tallymq.cli.rebalance.model import METADATA_SHARD, ClusterLoad, Shard, TopicLoad

POLL_S = 0.5
STALLED_S_MAX = 60.0
SAMPLE_S = 10.0
BUSY_RATE_MIN = 10
"""Messages per second. A cluster with fewer counts as idle."""
BUSY_TOPICS_MAX = 100
KEY_SAMPLES = 40
"""At how many places a topic is searched for a key. Each queue has at least two: its start and its end."""
KEY_SAMPLE_MESSAGES = 100
EXPECTED_MESSAGES_MIN = 20
"""A node that should have got this many messages and got none was not just unlucky."""


def read_placement(run: Run) -> ClusterLoad:
    """Return the cluster without its traffic, once no replica moves and each shard has a leader. Raises Failure."""
    said = ""
    changed_s = time.monotonic()
    while time.monotonic() - changed_s < STALLED_S_MAX:
        survey = run.reader.survey()
        _require_answers([answer.node for answer in survey.answers if answer.silent])
        size = run.reader.resize_cluster(dry_run=True)
        leaders = {number: found for number in range(size.shard_count) if (found := survey.leader(number))}
        unsettled = {number for step in size.steps for number in step.shards}
        unsettled |= set(range(size.shard_count)) - leaders.keys()
        if not unsettled:
            nodes = tuple(answer.node for answer in survey.answers)
            shards = tuple(Shard(answer.node, tuple(report.voters)) for answer, report in leaders.values())
            drained = frozenset(node for node, status in survey.addresses.items() if status.drained and node in nodes)
            return ClusterLoad(nodes, shards, size.replication_factor, drained=drained, zones=member_zones(survey))
        progress = f"Waiting for the replicas or the leader of {len(unsettled)} of {size.shard_count} shards."
        if progress != said:
            run.printer.say(progress)
            said = progress
            changed_s = time.monotonic()
        time.sleep(POLL_S)
    hint = "Run this again after `tallymq shard moves --wait`."
    raise Failure(Exit.UNAVAILABLE, "Some shards are still moving, or have no leader.", hint=hint, retryable=True)


def _require_answers(silent: Collection[str]) -> None:
    if silent:
        message = f"Rebalancing needs every node, but there is no answer from {', '.join(sorted(silent))}."
        raise Failure(Exit.UNAVAILABLE, message, hint="See `tallymq cluster health`.", retryable=True)


def read_load(run: Run) -> ClusterLoad:
    """Return the cluster with its traffic. Raises Failure."""
    nodes = read_placement(run).nodes
    flows = run.reader.node_flows()
    _require_answers(set(nodes) - flows.keys())
    listed = run.reader.list_topics()
    topics = _read_topics(run, listed, flows.values())
    queue_shards = frozenset(number for topic in listed for number in topic.queue_shards)
    # Read again, because leaders may have moved during the measurement.
    cluster = replace(read_placement(run), topics=topics, existing_queue_shards=queue_shards)
    growable = next((topic for topic in topics if topic.is_busy and not topic.obstacle), None)
    if growable is None:
        return cluster
    # Whether the metadata shard gets queues depends on the cluster's history, which only a dry run shows.
    trial = run.reader.update_topic(growable.name, queues=QUEUES_MAX, dry_run=True)
    added = trial.queue_shards[len(growable.queue_shards) :]
    return replace(cluster, metadata_takes_queues=METADATA_SHARD in added and len(cluster.shards) > 1)


def _read_topics(run: Run, listed: Sequence[Topic], flows: Collection[Flows]) -> tuple[TopicLoad, ...]:
    admin = run.reader
    per_minute = Counter[str]()
    for node in flows:
        for producer in node.producers:
            per_minute[producer.topic] += producer.stored_per_minute
        for consumer in node.consumers:
            per_minute[consumer.topic] += consumer.acknowledged_per_minute + consumer.failed_per_minute
    if per_minute.total() / 60 < BUSY_RATE_MIN:
        return ()
    topics = [topic for topic in listed if per_minute[topic.name] and not topic.deleting]
    busy = {name for name, count in per_minute.most_common(BUSY_TOPICS_MAX) if count / 60 >= BUSY_RATE_MIN}
    run.printer.say(f"Measuring the traffic for {SAMPLE_S:g} s.")
    earlier = {topic.name: _queues(admin, topic.name) for topic in topics if topic.name in busy}
    time.sleep(SAMPLE_S)
    loads = []
    for topic in topics:
        rate = per_minute[topic.name] / 60
        if topic.name in busy:
            groups = {each.group for node in flows for each in node.consumers if each.topic == topic.name}
            loads.append(_busy_topic(admin, topic, rate, earlier[topic.name], groups))
        else:
            loads.append(TopicLoad(topic.name, topic.queue_shards, rate, is_busy=False))
    return tuple(loads)


def _queues(admin: Admin, name: str) -> tuple[Queue, ...]:
    status = admin.describe_topic(name)
    _require_answers([f"the leader of shard {number}" for number in status.missing_shards])
    return status.queues


def _busy_topic(
    admin: CommandAdmin, topic: Topic, rate: float, earlier: Sequence[Queue], groups: set[str]
) -> TopicLoad:
    queues = _queues(admin, topic.name)
    starts = {queue.queue: queue.next_offset for queue in earlier}
    stored = tuple(max(queue.next_offset - starts.get(queue.queue, 0), 0) for queue in queues)
    load = TopicLoad(topic.name, tuple(queue.shard for queue in queues), rate, has_priorities=topic.priority)
    weights = stored if is_skewed(stored) else ()
    if topic.order:
        return replace(load, queue_weights=weights, obstacle="it is ordered by key", ordered_by_key=True)
    if _has_keys(admin, topic.name, queues):
        return replace(load, queue_weights=weights, obstacle="its messages have keys, which would change queues")
    if skips_a_leader(queues, sum(stored)):
        obstacle = "its senders do not use all that it has"
        return replace(load, queue_weights=stored, obstacle=obstacle, has_unused_queues=True)
    # Senders without keys favour a few queues at a time, but use all alike in the long run. So there are no weights.
    return replace(load, obstacle=_topic_obstacle(topic, queues) or client_obstacle(admin, topic.name, groups))


def is_skewed(counts: Sequence[int]) -> bool:
    """Return whether the queues' message counts differ by more than chance, which is four standard deviations."""
    mean = sum(counts) / len(counts)
    return any(abs(count - mean) > 4 * math.sqrt(mean) + 1 for count in counts)


def skips_a_leader(queues: Sequence[Queue], stored: int) -> bool:
    """Return whether the queues of some leader have never had a message, although the topic just `stored` many."""
    used = {queue.leader for queue in queues if queue.next_offset}
    skipped = [queue for queue in queues if queue.leader and queue.leader not in used]
    return stored * len(skipped) / len(queues) >= EXPECTED_MESSAGES_MIN


def _has_keys(admin: CommandAdmin, name: str, queues: Sequence[Queue]) -> bool:
    """Sample all that a topic retains, because its latest messages may span less than a second."""
    filled = [queue for queue in queues if queue.next_offset > queue.first_offset]
    for queue in filled:
        for offset in _sample_offsets(queue, max(KEY_SAMPLES // len(filled), 2)):
            if admin.has_keys(name, queue.queue, offset, KEY_SAMPLE_MESSAGES):
                return True
    return False


def _sample_offsets(queue: Queue, count: int) -> list[int]:
    """Return where up to `count` evenly spaced samples begin, the latest first."""
    span = max(queue.next_offset - queue.first_offset - KEY_SAMPLE_MESSAGES, 0)
    return sorted({queue.first_offset + span * number // (count - 1) for number in range(count)}, reverse=True)


def _topic_obstacle(topic: Topic, queues: Sequence[Queue]) -> str:
    obstacles = {
        "it has priorities, which each node orders by itself": topic.priority,
        "its size limit is per queue, so it would keep more": topic.retention_bytes,
        "its rate limit would be divided among more nodes": topic.max_rate,
        "it has one queue, on whose order its consumers may rely": len(queues) == 1,
        "it has as many as a topic can have": len(queues) == QUEUES_MAX,
        "it has no visible message that shows whether it uses keys": all(
            queue.next_offset == queue.first_offset for queue in queues
        ),
    }
    return next((text for text, applies in obstacles.items() if applies), "")


def client_obstacle(admin: Admin, topic: str, groups: Collection[str]) -> str:
    """Return how more queues would affect the topic's consumer `groups` or other clients, or ""."""
    for name in sorted(groups):
        try:
            group = admin.describe_group(name).group
        except Failure as failure:
            # The flows still list a group for a while after it was deleted.
            if failure.exit is Exit.NOT_FOUND:
                continue
            raise
        if group.options.max_rate or group.topic_options.get(topic, group.options).max_rate:
            return f"the rate limit of group {name} would be divided among more nodes"
    # No call tells which topics these clients use.
    remoting = admin.list_connections(protocol="remoting", limit=1)
    _require_answers(remoting.missing_servers)
    if remoting.connections:
        return "RocketMQ remoting clients are connected, which choose queues by their number"
    return ""
