"""Notices about a node that is saturated while others idle, with the step that would share its load."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator

from tallymq._cluster.setup import Notice
from tallymq._cluster.shard_advice import shards_for
from tallymq._cluster.survey import Answer, Survey
from tallymq.proto import admin_pb2 as admin

IDLE_PERCENT_MAX = 35
"""Half the load at which a node counts as saturated, so an idle node has the time for half of that node's work."""


def uneven_load_notices(cluster_view: Survey) -> Iterator[Notice]:
    """Yield a notice for each saturated node. Only such a node reports its busy topics."""
    percents = {
        answer.node: answer.report.load.busy_percent
        for answer in cluster_view.responding
        if answer.report.HasField("load") and not _is_drained(answer.node, cluster_view)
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
            action = (
                _transfer(answer, idle, cluster_view)
                or _skew(answer, idle, cluster_view)
                or _spread(topics[0], cluster_view)
            )
            yield "load", answer.node, message, action


def _is_drained(node: str, cluster_view: Survey) -> bool:
    status = cluster_view.addresses.get(node)
    return status is not None and status.drained


def _led(answer: Answer) -> list[admin.ShardReport]:
    return [each for each in answer.shards if each.leads]


def _queues_led(answer: Answer, topic: admin.BusyTopic) -> int:
    led = {each.status.shard for each in _led(answer)}
    return sum(shard in led for shard in topic.queue_shards)


def _transfer(saturated: Answer, idle: list[str], cluster_view: Survey) -> str:
    """Return how to give one of the node's busy shards to an idle node; "" if that would only move the problem."""
    used = {shard for topic in saturated.report.load.busy_topics for shard in topic.queue_shards}
    busy = [each for each in _led(saturated) if each.status.shard in used]
    moves = [(each.status.shard, node) for node in idle for each in busy if node in each.voters]
    if len(busy) < 2 or not moves:
        return ""
    # The balancer counts leaderships, whatever their traffic. So it leaves an exchange alone, but may undo a transfer.
    for shard, node in moves:
        for back in _led(cluster_view.node(node)):
            if saturated.node in back.voters and back.status.shard not in {0, *used}:
                return (
                    f"Exchange a busy shard for an idle one: `tallymq shard transfer {shard} {node}`, "
                    f"then `tallymq shard transfer {back.status.shard} {saturated.node}`."
                )
    shard, node = moves[0]
    return f"Run `tallymq shard transfer {shard} {node}`. Balancing may undo that, unless `balance_interval_ms` is 0."


def _skew(saturated: Answer, idle: list[str], cluster_view: Survey) -> str:
    """Return the cause if an idle node leads as many of the topic's queues, so that more would not help; else ""."""
    topic = saturated.report.load.busy_topics[0]
    if any(_queues_led(cluster_view.node(node), topic) >= _queues_led(saturated, topic) for node in idle):
        return "An idle node leads as many of its queues, so a few keys carry its load. Only other keys can share it."
    return ""


def _spread(topic: admin.BusyTopic, cluster_view: Survey) -> str:
    """Return how to bring a topic to the shards of other nodes."""
    nodes, queues = len(cluster_view.answers), Counter(topic.queue_shards)
    if cluster_view.shard_count < nodes:
        return f"Add shards: `tallymq shard add --total {shards_for(nodes)}`. Then check the health again."
    # Unless every node holds every shard, shard 0 gets no new queues.
    shards = range(int(cluster_view.replicas_per_shard < nodes), cluster_view.shard_count)
    even = len(topic.queue_shards) + sum(max(queues.values()) - queues[shard] for shard in shards)
    wanted = min(even, topic.queue_count_max)
    if not topic.ordered_by_key and wanted > len(topic.queue_shards):
        return f"Give it queues on the other shards: `tallymq topic update {topic.topic} --queues {wanted}`."
    order = " --order key" if topic.ordered_by_key else ""
    return (
        f"Only a new topic can use more nodes. Run `tallymq topic create NAME{order} --spread --queues {nodes}`, "
        "with the other options of this one."
    )
