"""Derives how busy the node's event loop is, and with which topics, so that health can find an uneven load."""

import math
import statistics
from collections import Counter
from collections.abc import Callable, Sequence

from tallymq.proto.broker_logic.layout import set_size
from tallymq.proto.broker_logic.validation import QUEUE_COUNT_MAX
from tallymq.service.core.admin.cluster.monitoring import Flows, Sample
from tallymq.service.core.admin.cluster.nodes import BusyTopic, NodeLoad
from tallymq.txn.model.answers import TopicInfo

SAMPLES = 6
"""One minute."""
SATURATED_PERCENT = 70
"""The event loop rarely gets more of a core, because it shares the interpreter with the threads of gRPC and the log."""
TOPIC_PERCENT_MIN = 10
MESSAGES_PER_MINUTE_MIN = 6_000
"""A topic with fewer is not what saturates the node, whose work as a follower and for connections is not counted."""


def node_load(
    samples: Sequence[Sample], lag_s: float, flows: Callable[[], Flows], find_topic: Callable[[str], TopicInfo | None]
) -> NodeLoad | None:
    """Return the load of the last minute, or None in the node's first minute. `lag_s` is the median loop lag."""
    if len(samples) < SAMPLES:
        return None
    recent = [samples[-back] for back in range(1, SAMPLES + 1)]
    percent = min(statistics.median_low(100 * each.loop_cpu_ms // each.interval_ms for each in recent), 100)
    # Never 0, which stands for a release that does not report it.
    lag_ms = max(math.ceil(lag_s * 1_000), 1)
    if percent < SATURATED_PERCENT:
        return NodeLoad(percent, loop_lag_ms=lag_ms)
    messages = _messages_by_topic(flows())
    count_min = max(MESSAGES_PER_MINUTE_MIN, messages.total() * TOPIC_PERCENT_MIN / 100)
    names = [name for name, count in messages.most_common() if count >= count_min]
    topics = [_busy_topic(topic) for topic in map(find_topic, names) if topic is not None]
    return NodeLoad(percent, topics, loop_lag_ms=lag_ms)


def _busy_topic(topic: TopicInfo) -> BusyTopic:
    size = set_size(topic.options)
    return BusyTopic(topic.name, topic.ordered_by_key, topic.queue_shards[::size], QUEUE_COUNT_MAX // size)


def _messages_by_topic(flows: Flows) -> Counter[str]:
    messages = Counter[str]()
    for producer in flows.producers:
        messages[producer.topic] += producer.stored_per_minute
    for consumer in flows.consumers:
        messages[consumer.topic] += consumer.acknowledged_per_minute + consumer.failed_per_minute
    return messages
