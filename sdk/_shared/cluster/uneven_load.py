"""Notices about nodes that are saturated or idle, with the step that would share the load."""

from collections.abc import Iterator

from tallymq._shared.cluster.setup import Notice
from tallymq._shared.cluster.survey import Answer, Survey
from tallymq.proto import admin_pb2 as admin

IDLE_PERCENT_MAX = 35
"""Half the load at which a node counts as saturated, so an idle node has the time for half of that node's work."""
REBALANCE = "Run `tallymq cluster rebalance`"
FIXED_SENDERS = (
    "Some senders use only the shards that a topic was created with: programs that pass their own request ids without "
    "a layout, RocketMQ's gRPC clients, MQTT at QoS 2, and the Java and Node.js libraries for messages with a key. "
    "They need a new topic."
)


def uneven_load_notices(cluster_view: Survey) -> Iterator[Notice]:
    """Yield the notices about too few shards and about saturated nodes."""
    nodes = len(cluster_view.answers)
    # Unless every node holds every shard, shard 0 gets no new queues.
    shards = cluster_view.shard_count - 1
    is_complete = len(cluster_view.responding) == nodes
    if is_complete and 3 <= cluster_view.replicas_per_shard < nodes and shards < nodes:
        message = f"At most {shards} of the {nodes} nodes can lead a shard that gets new queues."
        action = f"{REBALANCE} after the last node has joined, and {_add_shards(nodes)} before you create a busy topic."
        yield "load", cluster_view.cluster, message, action
    yield from _saturation_notices(cluster_view)


def _saturation_notices(cluster_view: Survey) -> Iterator[Notice]:
    """Yield a notice for each saturated node. Only such a node reports its busy topics."""
    percents = {
        answer.node: answer.report.load.busy_percent
        for answer in cluster_view.responding
        if answer.report.HasField("load") and not cluster_view.is_drained(answer.node)
    }
    idle = sorted((node for node in percents if percents[node] <= IDLE_PERCENT_MAX), key=percents.__getitem__)
    for answer in cluster_view.responding if idle else ():
        topics = answer.report.load.busy_topics
        # The load is that of the last minute, so the node may have given the topic's shards away since.
        if topics and _queues_led(answer, topics[0]):
            message = (
                f"{answer.node} is saturated: it has used {answer.report.load.busy_percent}% of its core for a minute, "
                f"while {idle[0]} has used {percents[idle[0]]}%. Its busiest topic is {topics[0].topic}."
            )
            action = _transfer(answer, idle) or _skew(answer, idle, cluster_view) or _spread(topics[0], cluster_view)
            yield "load", answer.node, message, action


def _led(answer: Answer) -> list[admin.ShardReport]:
    return [each for each in answer.shards if each.leads]


def _queues_led(answer: Answer, topic: admin.BusyTopic) -> int:
    led = {each.status.shard for each in _led(answer)}
    return sum(shard in led for shard in topic.queue_shards)


def _transfer(saturated: Answer, idle: list[str]) -> str:
    """Return how to give one of the node's busy shards to an idle node; "" if that would only move the problem."""
    used = {shard for topic in saturated.report.load.busy_topics for shard in topic.queue_shards}
    busy = [each for each in _led(saturated) if each.status.shard in used]
    if len(busy) < 2 or not any(node in each.voters for node in idle for each in busy):
        return ""
    return f"{REBALANCE}, which places leaders by their traffic."


def _skew(saturated: Answer, idle: list[str], cluster_view: Survey) -> str:
    """Return the cause if an idle node leads as many of the topic's queues, so that more would not help; else ""."""
    topic = saturated.report.load.busy_topics[0]
    if all(_queues_led(cluster_view.node(node), topic) < _queues_led(saturated, topic) for node in idle):
        return ""
    if topic.ordered_by_key:
        return "An idle node leads as many of its queues, so a few keys carry its load. Only other keys can share it."
    return f"An idle node leads as many of its queues, so a few keys or its senders are the cause. {FIXED_SENDERS}"


def _spread(topic: admin.BusyTopic, cluster_view: Survey) -> str:
    """Return how to bring a topic to the shards of other nodes."""
    if not topic.ordered_by_key and len(topic.queue_shards) < topic.queue_count_max:
        return f"{REBALANCE}, which gives it queues on other nodes, or says why it cannot."
    nodes = len(cluster_view.answers)
    return wider_topic_advice(nodes, cluster_view.shard_count, ordered_by_key=topic.ordered_by_key)


def wider_topic_advice(nodes: int, shard_count: int, *, ordered_by_key: bool) -> str:
    """Return how to create a topic that uses every node, in place of one that cannot reach further shards."""
    order = " --order key" if ordered_by_key else ""
    first = f"{_add_shards(nodes)}, and then " if shard_count <= nodes else ""
    return (
        f"Only a new topic can use more nodes. Run {first}`tallymq topic create NAME{order} --spread --queues {nodes}`,"
        " with the other options of this one."
    )


def _add_shards(nodes: int) -> str:
    """Return the command that gives each node a shard to lead, besides shard 0."""
    return f"`tallymq shard add --total {nodes + 1}`"
