"""Topic administration: the values, limits and protobuf encoding that the server and `memory://` share."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from msgspec import Struct, structs

from tallymq.proto import admin_pb2 as pb
from tallymq.proto.broker_logic import requests
from tallymq.proto.broker_logic.errors import Error, Refused
from tallymq.proto.broker_logic.layout import first_count, grown_shards
from tallymq.proto.broker_logic.limits import RATE_MAX
from tallymq.proto.broker_logic.validation import QUEUE_COUNT_MAX, check_name, check_range
from tallymq.txn.model.answers import QueueInfo, TopicInfo
from tallymq.txn.model.commands import EnsureQueue, UpdateTopic
from tallymq.txn.model.types import TopicClass, TopicOptions

HOLDERS_MAX = 100
GROWTH_GROUPS_MAX = 4_096
"""The most groups that a topic may have when queues are added. One command gives them all a position on a queue."""
RETENTION_MS_DEFAULT = 7 * 24 * 60 * 60 * 1_000
RETENTION_MS_MAX = 100 * 365 * 24 * 60 * 60 * 1_000


@dataclass(frozen=True)
class QueueStatus:
    """A queue and the leader of its shard. `info` is None if the shard does not have the queue."""

    queue: int
    shard: int
    leader: str
    info: QueueInfo | None


class RetentionHolder(Struct, frozen=True):
    """A group that holds back retention: its unfinished messages on the topic, and the age of the oldest."""

    group: str
    messages: int
    age_ms: int


def holders_of(backlogs: Iterable[tuple[str, int, int]], now_ms: int) -> list[RetentionHolder]:
    """Add up (group, messages, visible time of the oldest) of each queue. The group farthest behind comes first."""
    found: dict[str, RetentionHolder] = {}
    for group, messages, visible_ms in backlogs:
        known = found.get(group, RetentionHolder(group, 0, 0))
        found[group] = RetentionHolder(group, known.messages + messages, max(known.age_ms, now_ms - visible_ms))
    return sorted(found.values(), key=lambda each: (-each.age_ms, each.group))[:HOLDERS_MAX]


def holder_message(holder: RetentionHolder) -> pb.RetentionHolder:
    """Encode a group that holds back retention."""
    return pb.RetentionHolder(group=holder.group, messages=holder.messages, age_ms=holder.age_ms)


class TopicChanges(Struct, frozen=True):
    """The settings to change; None keeps a value. An option has the same name here and in `TopicOptions`."""

    retention_ms: int | None = None
    retention_bytes: int | None = None
    queue_count: int | None = None
    dedup_window_ms: int | None = None
    topic_class: int | None = None
    max_rate: int | None = None
    paused: bool | None = None


def options_of(settings: pb.TopicSettings) -> TopicOptions:
    """Decode the options of a new topic. Raises Refused."""
    check_range(settings.dedup_window_ms, requests.WINDOW_MS_MIN, requests.WINDOW_MS_MAX, "dedup_window_ms", zero=True)
    _check_limits(settings.topic_class, settings.max_rate)
    return TopicOptions(
        priority=settings.priority,
        dedup_window_ms=settings.dedup_window_ms,
        topic_class=settings.topic_class,
        max_rate=settings.max_rate,
        paused=settings.paused,
    )


def marked_if_explicit(options: TopicOptions, retention_ms: int) -> TopicOptions:
    """Return the options of a new topic whose creator has asked for `retention_ms`, or with 0 for the default."""
    return structs.replace(options, is_retention_explicit=retention_ms == RETENTION_MS_DEFAULT)


def has_default_retention(info: TopicInfo | QueueInfo) -> bool:
    """Return whether nobody has chosen how long a topic keeps its messages."""
    return info.retention_ms == RETENTION_MS_DEFAULT and not info.options.is_retention_explicit


def _check_limits(topic_class: int, max_rate: int) -> None:
    check_range(topic_class, 0, max(TopicClass).value, "topic_class")
    check_range(max_rate, 0, RATE_MAX, "max_rate")


def changes_of(request: pb.UpdateTopicRequest) -> TopicChanges:
    """Decode the fields that a request sets. They have the same names as those of `TopicChanges`."""
    given = {field.name: value for field, value in request.ListFields()}
    return TopicChanges(**{name: given[name] for name in TopicChanges.__struct_fields__ if name in given})


def update_command(topic: TopicInfo, changes: TopicChanges, shards: Sequence[int]) -> UpdateTopic:
    """Validate changes to a topic and return their command. New queues go on `shards`. Raises Refused."""
    if changes.retention_ms is not None:
        check_range(changes.retention_ms, 1, RETENTION_MS_MAX, "retention_ms")
    check_range(changes.retention_bytes or 0, 0, 1 << 62, "retention_bytes")
    if changes.dedup_window_ms is not None:
        check_range(changes.dedup_window_ms, requests.WINDOW_MS_MIN, requests.WINDOW_MS_MAX, "dedup_window_ms")
    _check_limits(changes.topic_class or 0, changes.max_rate or 0)
    given = {name: value for name, value in structs.asdict(changes).items() if value is not None}
    if changes.queue_count is not None:
        given["queue_shards"] = grown_shards(topic, given.pop("queue_count"), shards)
    if changes.retention_ms == RETENTION_MS_DEFAULT:
        given["is_retention_explicit"] = True
    changed = tuple(given)
    options = TopicOptions(**{name: given.pop(name) for name in TopicOptions.__struct_fields__ if name in given})
    return UpdateTopic(topic.name, topic.topic_id, changed, options=options, **given)


def ensure_command(topic: TopicInfo, queue: int, metadata_index: int, groups: Sequence[str] = ()) -> EnsureQueue:
    """Return the command that creates a queue of a topic, or gives it the topic's settings.

    `groups` are those with a position on the topic, which matters only for a queue that was added.
    """
    return EnsureQueue(
        topic=topic.name,
        topic_id=topic.topic_id,
        queue=queue,
        queue_count=first_count(topic),
        retention_ms=topic.retention_ms,
        retention_bytes=topic.retention_bytes,
        metadata_index=metadata_index,
        ordered_by_key=topic.ordered_by_key,
        options=topic.options,
        grown_count=len(topic.queue_shards) if topic.earlier_counts else 0,
        groups=tuple(groups),
    )


def is_in_sync(queue: QueueInfo | None, topic: TopicInfo) -> bool:
    """Return whether a queue exists, is open and has its topic's settings."""
    return (
        queue is not None
        and not queue.dropping
        and (queue.topic_id, queue.retention_ms, queue.retention_bytes, queue.options)
        == (topic.topic_id, topic.retention_ms, topic.retention_bytes, topic.options)
        and queue.queue_count == first_count(topic)
        and (not topic.ordered_by_key or (queue.split_count or queue.queue_count) == len(topic.queue_shards))
    )


def check_topic(name: str, queue_count: int, retention_ms: int, retention_bytes: int) -> None:
    """Reject invalid settings of a topic. Zero selects a default."""
    check_name(name, "name")
    check_range(queue_count, 1, QUEUE_COUNT_MAX, "queue_count", zero=True)
    check_range(retention_ms, 0, RETENTION_MS_MAX, "retention_ms")
    check_range(retention_bytes, 0, 1 << 62, "retention_bytes")


def check_beside(name: str, beside: str, spread: bool) -> None:
    """Reject a request to place a topic beside another that contradicts itself."""
    check_name(beside, "beside")
    if beside == name:
        raise Refused(Error.MALFORMED_REQUEST, "a topic cannot be beside itself")
    if spread:
        raise Refused(Error.MALFORMED_REQUEST, "beside cannot be combined with spread")


def size_of(queues: Iterable[QueueInfo]) -> int:
    """Return the size of the visible and delayed messages of these queues."""
    return sum(queue.record_bytes + queue.delayed_bytes for queue in queues)


def topic_message(info: TopicInfo, queues: Iterable[QueueStatus] = (), size_bytes: int | None = None) -> pb.Topic:
    """Encode a topic."""
    return pb.Topic(
        name=info.name,
        id=info.topic_id,
        queue_shards=info.queue_shards,
        settings=pb.TopicSettings(
            retention_ms=info.retention_ms,
            retention_bytes=info.retention_bytes,
            order=pb.TOPIC_ORDER_KEY if info.ordered_by_key else pb.TOPIC_ORDER_NONE,
            priority=info.options.priority,
            dedup_window_ms=requests.window_ms(info),
            topic_class=pb.TopicClass.Name(info.options.topic_class),
            max_rate=info.options.max_rate,
            paused=info.options.paused,
        ),
        state=pb.TOPIC_STATE_DELETING if info.deleting else pb.TOPIC_STATE_READY,
        queues=map(_queue, queues),
        size_bytes=size_bytes,
        has_default_retention=has_default_retention(info),
    )


def _queue(status: QueueStatus) -> pb.Queue:
    reply = pb.Queue(queue=status.queue, shard=status.shard, leader=status.leader)
    if (info := status.info) is not None:
        reply.first_offset = info.first_offset
        reply.next_offset = info.next_offset
        reply.in_doubt = info.in_doubt
        reply.delayed = info.delayed
        reply.record_bytes = info.record_bytes
        reply.held = info.held
        reply.delayed_bytes = info.delayed_bytes
        reply.redriven = info.redriven
    return reply
