"""What the methods of `tally.admin` return, and how each is read from its protobuf message."""

from collections.abc import Iterable
from dataclasses import field
from datetime import datetime, timedelta
from typing import Literal

from tallymq._base.records import PRIORITY_MAX
from tallymq.admin._reading import read, read_all, result
from tallymq.proto import admin_pb2 as pb
from tallymq.proto.lag import unfinished

TopicClass = Literal["critical", "normal", "bulk"]
TOPIC_CLASSES: dict[pb.TopicClass, TopicClass] = {
    pb.TOPIC_CLASS_CRITICAL: "critical",
    pb.TOPIC_CLASS_NORMAL: "normal",
    pb.TOPIC_CLASS_BULK: "bulk",
}


@result
class Topic:
    """A topic's settings.

    Attributes:
        name: The name.
        queue_count: The number of queues; on a priority topic, per priority.
        order: "key" for a key-ordered topic, otherwise None.
        retention: How long a message is kept at least.
        retention_bytes: The most data kept per queue; None for no limit.
        dedup_window: How long a request id is remembered at least; zero if the server has no request ids.
        topic_class: What an overloaded node does with its new messages.
        max_rate: The most messages accepted per second; None for no limit.
        paused: Whether new messages are rejected.
        deleting: Whether the topic is being deleted.
        priority: Whether messages with a higher priority are delivered first.
        id: Its number, which changes if the topic is created again.
        queue_shards: The shard of each queue.
        size_bytes: The size of its visible and delayed messages; None if it was not measured.
        has_default_retention: Whether nobody has set `retention`. Without a group or `retention_bytes`, the topic then
            keeps a transaction's message until somebody has read it.

    Example:
        for topic in tally.admin.list_topics():
            print(topic.name, topic.retention)
    """

    name: str
    queue_count: int
    order: Literal["key"] | None
    retention: timedelta
    retention_bytes: int | None
    dedup_window: timedelta
    topic_class: TopicClass
    max_rate: int | None
    paused: bool
    deleting: bool
    priority: bool = False
    id: int = field(default=0, compare=False)
    queue_shards: tuple[int, ...] = field(default=(), compare=False)
    size_bytes: int | None = field(default=None, compare=False)
    has_default_retention: bool = field(default=False, compare=False)


@result
class Queue:
    """One queue of a topic.

    Attributes:
        queue: Its number.
        shard: The shard that owns it.
        leader: The node that leads the shard.
        first_offset: The offset of the oldest retained message.
        next_offset: The offset that the next visible message will get.
        size_bytes: The size of the visible messages.
        in_doubt: Transactions that are not decided yet.
        delayed: Messages that wait for their delivery time.
        held: Decided messages that wait behind an undecided one of their key.
        delayed_bytes: The size of the delayed messages.
        redriven: Offsets that hold no message of their own, but a copy that was redriven for one group.

    Example:
        for queue in tally.admin.describe_topic("transfers").queues:
            print(queue.leader, queue.size_bytes)
    """

    queue: int
    shard: int
    leader: str
    first_offset: int
    next_offset: int
    size_bytes: int
    in_doubt: int
    delayed: int
    held: int
    delayed_bytes: int = field(default=0, compare=False)
    redriven: int = field(default=0, compare=False)


@result
class RetentionHolder:
    """A consumer group that keeps messages beyond their topic's retention.

    Attributes:
        group: The group's name.
        messages: The topic's messages from the oldest that the group has not finished, per queue.
        age: How long the oldest of them has been visible.

    Example:
        for holder in tally.admin.describe_topic("transfers").retention_holders:
            print(holder.group, holder.age)
    """

    group: str
    messages: int
    age: timedelta


@result
class TopicStatus:
    """A topic and the state of its queues.

    Attributes:
        topic: The settings.
        queues: The queues by number, except those on `missing_shards`.
        missing_shards: Shards that have no leader now.
        retention_holders: At most 100 groups that hold back retention, farthest behind first.

    Example:
        status = tally.admin.describe_topic("transfers")
        print(status.messages, status.missing_shards)
    """

    topic: Topic
    queues: tuple[Queue, ...]
    missing_shards: tuple[int, ...]
    retention_holders: tuple[RetentionHolder, ...] = ()

    @property
    def messages(self) -> int:
        """The number of retained messages, consumed or not. A redriven message counts once."""
        return sum(queue.next_offset - queue.first_offset - queue.redriven for queue in self.queues)


@result
class GroupSettings:
    """How messages are delivered to a group.

    Attributes:
        attempts_max: Deliveries of a message before it becomes a dead letter.
        lease: The lease of a consumer that asks for none. This SDK always asks for its `lease_s`.
        backoff_min: The wait before the second attempt. It doubles with each attempt.
        backoff_max: The longest wait between attempts.

    Example:
        settings = tally.admin.describe_group("bank-b").group.settings
        print(settings.attempts_max, settings.lease)
    """

    attempts_max: int
    lease: timedelta
    backoff_min: timedelta
    backoff_max: timedelta


@result
class GroupOptions:
    """A group's options, for all topics or for one.

    Attributes:
        paused: Whether new deliveries are stopped.
        expire_after: How long the group lasts without consumers; None if it never expires.
        max_rate: The most messages delivered per second, rounded up; None for no limit.
        tags: The tags of the filter on a topic; empty for any.
        where: Its condition on headers; empty for none.
        keep_dead_letters: How long dead letters are kept, where 100 years stand for ever; None for the default.
        max_rate_per_hour: The exact limit for a rate such as "20/m"; None if `max_rate` is exact.

    Example:
        options = tally.admin.describe_group("bank-b").group.options
        print(options.paused, options.max_rate)
    """

    paused: bool
    expire_after: timedelta | None
    max_rate: int | None
    tags: str = ""
    where: str = ""
    keep_dead_letters: timedelta | None = None
    max_rate_per_hour: int | None = None


@result
class Group:
    """A consumer group's settings.

    Attributes:
        name: The name.
        settings: The settings on every topic that is not in `topic_settings`.
        topic_settings: The topics that have their own settings, for example from a consumer's `retry=`.
        options: The options for the whole group.
        topic_options: The topics that have additional options, such as a pause.
        held_topics: The topics that it was created for, whose messages it holds even before its first consumer.
        filter_setters: Who set the filter on each topic, "operator" or "consumer", if the cluster stores that.

    Example:
        group = tally.admin.describe_group("bank-b").group
        print(group.settings, group.topic_settings)
    """

    name: str
    settings: GroupSettings
    topic_settings: dict[str, GroupSettings]
    options: GroupOptions
    topic_options: dict[str, GroupOptions]
    held_topics: tuple[str, ...] = field(default=(), compare=False)
    filter_setters: dict[str, str] = field(default_factory=dict, compare=False)


@result
class GroupQueue:
    """A group's position on one queue.

    Attributes:
        topic: The topic.
        queue: The queue's number.
        ack_offset: Every message below this offset is acknowledged or a dead letter.
        next_offset: The first offset that was never delivered.
        end_offset: The offset that the next visible message will get.
        leased: Messages that consumers hold now.
        waiting: Messages that wait for another attempt, or are postponed.
        behind: Messages that wait for an earlier message of their key.
        dead_letters: Messages that the group gave up on.

    Example:
        for position in tally.admin.describe_group("bank-b").queues:
            print(position.queue, position.behind)
    """

    topic: str
    queue: int
    ack_offset: int
    next_offset: int
    end_offset: int
    leased: int
    waiting: int
    behind: int
    dead_letters: int

    @property
    def lag(self) -> int:
        """The number of messages that are neither acknowledged nor dead letters."""
        return unfinished(
            ack_offset=self.ack_offset,
            next_offset=self.next_offset,
            end_offset=self.end_offset,
            in_flight=self.leased + self.waiting + self.behind,
        )


@result
class QueueReset:
    """What a reset does on one queue.

    Attributes:
        queue: The queue's number.
        first_offset: The offset of the oldest retained message.
        end_offset: The offset that the next visible message will get.
        ack_offset: Before the reset, every message below this offset was done.
        next_offset: Before the reset, the first offset that was never delivered.
        target_offset: Where the group continues.
        replayed: Messages that the group had passed and gets again.
        skipped: At most this many unfinished messages are skipped.
        is_trimmed: For a reset to a time: whether messages that may be from that time or later are gone.
        reapplied: With `reapply`: how many messages from the target on get the new replay epoch.
        overtaken: With `until`: messages that were left out, because their key got a message meanwhile. `reconcile`
            lists them as lost.

    Example:
        for reset in tally.admin.reset_group("reports", "transfers", to="2h ago", dry_run=True).queues:
            print(reset.queue, reset.target_offset)
    """

    queue: int
    first_offset: int = field(default=0, compare=False)
    end_offset: int = field(default=0, compare=False)
    ack_offset: int = field(default=0, compare=False)
    next_offset: int = field(default=0, compare=False)
    target_offset: int
    replayed: int
    skipped: int
    is_trimmed: bool = field(default=False, compare=False)
    reapplied: int = field(default=0, compare=False)
    overtaken: int = field(default=0, compare=False)


@result
class GroupReset:
    """A reset of a group on a topic.

    Attributes:
        topic: The topic.
        to: The position, for people.
        by: Who asked for it, if known.
        time: When it began; None for a dry run.
        reapply: Whether inboxes apply the messages again.
        until: The bound of `reapply`, for people, or None.
        replayed: The sum over its queues.
        skipped: The sum over its queues.
        finished: Whether every shard has carried it out.
        queues: The plan. It is empty in a group's log, and if the call had to be repeated.

    Example:
        reset = tally.admin.reset_group("reports", "transfers", to="2h ago", dry_run=True)
        print(reset.replayed, reset.skipped)
    """

    topic: str
    to: str
    by: str
    time: datetime | None
    reapply: bool
    until: str | None = None
    replayed: int
    skipped: int
    finished: bool
    queues: tuple[QueueReset, ...]


@result
class GroupLag:
    """How far a group is behind on one topic.

    Attributes:
        messages: The messages that are neither acknowledged nor dead letters.
        size_bytes: Their size, estimated from the average size of each queue's messages.
        age: The age of the oldest unfinished message.
        time_to_drain: When the lag will be gone if it keeps shrinking as it recently did. None if it is
            `not_draining`, or if there is no earlier sample yet.
        not_draining: Whether the lag has recently stayed the same or grown.

    Example:
        lag = tally.admin.describe_group("bank-b").lags["transfers"]
        print(lag.messages, lag.age)
    """

    messages: int
    size_bytes: int
    age: timedelta
    time_to_drain: timedelta | None
    not_draining: bool


@result
class HandlerConflict:
    """Different handlers that consume one topic in one group, so that each gets only some of the messages.

    Attributes:
        topic: The topic.
        handlers: The names of the handlers.
        duration: For how long they have shared the group, at least.
        message: A description of the cause and the remedy.

    Example:
        for conflict in tally.admin.describe_group("bank-b").handler_conflicts:
            print(conflict.topic, conflict.handlers)
    """

    topic: str
    handlers: tuple[str, ...]
    duration: timedelta
    message: str


@result
class GroupStatus:
    """A consumer group and its positions.

    Attributes:
        group: The settings.
        consumers: The number of subscribed consumers.
        queues: Its position on each queue of the topics that it reads, except those on `missing_shards`.
        lags: Its lag on each of those topics.
        missing_shards: Shards that have no leader now.
        resets: Its last 16 resets, oldest first.
        settings: Those in effect on all its topics or, if they differ, its defaults.
        handler_conflicts: The topics on which its consumers run different handlers.

    Example:
        status = tally.admin.describe_group("bank-b")
        print(status.consumers, status.lag)
    """

    group: Group
    consumers: int
    queues: tuple[GroupQueue, ...]
    lags: dict[str, GroupLag]
    missing_shards: tuple[int, ...]
    resets: tuple[GroupReset, ...]
    settings: GroupSettings | None = field(default=None, compare=False)
    handler_conflicts: tuple[HandlerConflict, ...] = ()

    @property
    def topics(self) -> tuple[str, ...]:
        """The topics on which the group has a position, an override or options, sorted."""
        group = self.group
        read_topics = {queue.topic for queue in self.queues}
        return tuple(sorted({*read_topics, *group.held_topics, *group.topic_options, *group.topic_settings}))

    @property
    def lag(self) -> int:
        """The lag on all queues."""
        return sum(queue.lag for queue in self.queues)

    @property
    def dead_letters(self) -> int:
        """The number of dead letters on all queues."""
        return sum(queue.dead_letters for queue in self.queues)


def topic_of(topic: pb.Topic) -> Topic:
    """Read a topic's settings."""
    return Topic(
        name=topic.name,
        queue_count=len(topic.queue_shards) // (PRIORITY_MAX + 1 if topic.settings.priority else 1),
        order="key" if topic.settings.order == pb.TOPIC_ORDER_KEY else None,
        retention=timedelta(milliseconds=topic.settings.retention_ms),
        retention_bytes=topic.settings.retention_bytes or None,
        dedup_window=timedelta(milliseconds=topic.settings.dedup_window_ms),
        topic_class=TOPIC_CLASSES.get(topic.settings.topic_class, "normal"),
        max_rate=topic.settings.max_rate or None,
        paused=topic.settings.paused,
        deleting=topic.state == pb.TOPIC_STATE_DELETING,
        priority=topic.settings.priority,
        id=topic.id,
        queue_shards=tuple(topic.queue_shards),
        size_bytes=topic.size_bytes if topic.HasField("size_bytes") else None,
        has_default_retention=topic.has_default_retention,
    )


def topic_status_of(reply: pb.GetTopicReply) -> TopicStatus:
    """Read a topic with its queues."""
    return read(TopicStatus, reply, topic=topic_of(reply.topic), queues=tuple(read_all(Queue, reply.topic.queues)))


_FILTER_SETTERS = {pb.FILTER_SETTER_OPERATOR: "operator", pb.FILTER_SETTER_CONSUMER: "consumer"}


def group_of(group: pb.Group) -> Group:
    """Read a group's settings."""
    return Group(
        name=group.name,
        settings=read(GroupSettings, group.default_settings if group.topic_settings else group.settings),
        topic_settings={each.topic: read(GroupSettings, each.settings) for each in group.topic_settings},
        options=_group_options_of(group.options),
        topic_options={each.topic: _group_options_of(each.options) for each in group.topic_options},
        held_topics=tuple(group.held_topics),
        filter_setters={
            each.topic: _FILTER_SETTERS[each.filter_setter]
            for each in group.topic_options
            if each.filter_setter in _FILTER_SETTERS
        },
    )


def group_status_of(group: pb.Group, missing_shards: Iterable[int]) -> GroupStatus:
    """Read a group with its positions."""
    positions = sorted(group.queues, key=lambda position: (position.topic, position.queue))
    return GroupStatus(
        group=group_of(group),
        consumers=group.consumers,
        resets=tuple(map(group_reset_of, group.resets)),
        queues=tuple(read_all(GroupQueue, positions)),
        lags={lag.topic: read(GroupLag, lag) for lag in group.lags},
        missing_shards=tuple(missing_shards),
        settings=read(GroupSettings, group.settings),
        handler_conflicts=tuple(
            read(HandlerConflict, each, handlers=tuple(handler.name for handler in each.handlers))
            for each in group.handler_conflicts
        ),
    )


def group_reset_of(reset: pb.GroupReset, queues: Iterable[pb.QueueReset] = ()) -> GroupReset:
    """Read a reset with its plan."""
    return read(GroupReset, reset, queues=tuple(read_all(QueueReset, queues)))


def _group_options_of(options: pb.GroupOptions) -> GroupOptions:
    return GroupOptions(
        paused=options.paused,
        expire_after=timedelta(milliseconds=options.expires_after_ms) or None,
        max_rate=options.max_rate or None,
        max_rate_per_hour=options.max_rate_per_hour or None,
        tags=options.tags,
        where=options.where,
        keep_dead_letters=timedelta(milliseconds=options.dead_letters_kept_ms) or None,
    )
