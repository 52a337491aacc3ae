"""Group administration: the values, limits and protobuf encoding that the server and `memory://` share."""

from collections.abc import Iterable
from dataclasses import astuple, dataclass

from tallymq.proto import admin_pb2 as pb
from tallymq.proto.bounds import LEASE_MS_MAX, LEASE_MS_MIN
from tallymq.proto.broker_logic.errors import Error, Refused
from tallymq.proto.broker_logic.group_options import options_fields
from tallymq.proto.broker_logic.handler_conflicts import HandlerConflict, conflict_message
from tallymq.proto.broker_logic.lag import GroupLag, lag_messages
from tallymq.proto.broker_logic.validation import DELAY_MS_MAX, check_range
from tallymq.txn.consumption.group import default_group, on_topic
from tallymq.txn.model.answers import GroupInfo, GroupQueueInfo, QueueInfo
from tallymq.txn.model.commands import PutGroup
from tallymq.txn.model.types import GroupOptions

ATTEMPTS_MAX = 1_000


@dataclass(frozen=True)
class GroupSettings:
    """Delivery settings of a consumer group."""

    attempts_max: int = 0
    lease_ms: int = 0
    backoff_ms_min: int = 0
    backoff_ms_max: int = 0


@dataclass(frozen=True)
class Group:
    """A consumer group.

    `settings` are those in effect on the topics that the call concerns if they are the same on all of them, otherwise
    the group's defaults. `topic_settings` has the topics that override `default_settings`.
    """

    name: str
    settings: GroupSettings
    topic_settings: dict[str, GroupSettings]
    default_settings: GroupSettings
    options: tuple[GroupOptions, ...] = ()


def with_defaults(name: str, given: GroupSettings) -> GroupSettings:
    """Validate settings and replace each zero by its default."""
    check_range(given.attempts_max, 1, ATTEMPTS_MAX, "attempts_max", zero=True)
    check_range(given.lease_ms, LEASE_MS_MIN, LEASE_MS_MAX, "lease_ms", zero=True)
    check_range(given.backoff_ms_min, 0, DELAY_MS_MAX, "backoff_ms_min")
    check_range(given.backoff_ms_max, 0, DELAY_MS_MAX, "backoff_ms_max")
    defaults = astuple(_settings(default_group(name)))
    full = GroupSettings(*(value or default for value, default in zip(astuple(given), defaults, strict=True)))
    if full.backoff_ms_max < full.backoff_ms_min:
        raise Refused(Error.OUT_OF_RANGE, "backoff_ms_max is less than backoff_ms_min")
    return full


def settings_of(message: pb.GroupSettings) -> GroupSettings:
    """Decode a group's settings."""
    return GroupSettings(message.attempts_max, message.lease_ms, message.backoff_ms_min, message.backoff_ms_max)


def merged(info: GroupInfo | PutGroup, topic: str, changes: GroupSettings) -> GroupSettings:
    """Return a group's settings on a topic, or its defaults, with the changes that are not zero. Raises Refused."""
    own = next((each for each in info.policies if each.topic == topic), info)
    # On a topic, a lease of 0 goes on following the group's.
    lease_ms = 0 if topic and own is info else own.lease_ms
    before = (own.attempts_max, lease_ms, own.backoff_ms_min, own.backoff_ms_max)
    after = GroupSettings(*(new or old for new, old in zip(astuple(changes), before, strict=True)))
    with_defaults(info.name, after)
    return after


def _settings(info: GroupInfo | PutGroup) -> GroupSettings:
    return GroupSettings(info.attempts_max, info.lease_ms, info.backoff_ms_min, info.backoff_ms_max)


def in_effect(info: GroupInfo, topics: Iterable[str]) -> GroupSettings:
    """Return the settings on these topics if they are the same on all of them, otherwise the group's defaults."""
    distinct = {_settings(on_topic(info, topic)) for topic in topics}
    return distinct.pop() if len(distinct) == 1 else _settings(info)


def group_of(info: GroupInfo, topics: Iterable[str]) -> Group:
    """Return a stored group, as it applies to these topics."""
    overrides = {policy.topic: _settings(on_topic(info, policy.topic)) for policy in info.policies}
    return Group(info.name, in_effect(info, topics), overrides, _settings(info), info.options)


def initial_position(group: str, queue: QueueInfo) -> GroupQueueInfo:
    """Return the position of a group on a queue that it has not started."""
    first = queue.first_offset
    return GroupQueueInfo(group, queue.topic, queue.queue, first, first, 0, 0, 0, 0, is_unstarted=True)


def group_message(
    found: Group,
    queues: Iterable[tuple[QueueInfo, GroupQueueInfo]] = (),
    consumers: int = 0,
    lags: Iterable[GroupLag] = (),
    conflicts: Iterable[HandlerConflict] = (),
) -> pb.Group:
    """Encode a group. Its defaults are sent only if some topic overrides them."""
    overrides = found.topic_settings
    return pb.Group(
        name=found.name,
        settings=settings_message(found.settings),
        topic_settings=[
            pb.GroupTopicSettings(topic=name, settings=settings_message(overrides[name])) for name in overrides
        ],
        default_settings=settings_message(found.default_settings) if overrides else None,
        queues=[_group_queue(*pair) for pair in queues],
        consumers=consumers,
        lags=lag_messages(lags),
        handler_conflicts=map(conflict_message, sorted(conflicts, key=lambda each: each.topic)),
        **options_fields(found.options),
    )


def settings_message(settings: GroupSettings) -> pb.GroupSettings:
    """Encode a group's settings."""
    return pb.GroupSettings(**vars(settings))


def _group_queue(queue: QueueInfo, position: GroupQueueInfo) -> pb.GroupQueue:
    return pb.GroupQueue(
        topic=queue.topic,
        queue=queue.queue,
        floor_offset=position.floor_offset,
        next_offset=position.next_offset,
        end_offset=queue.next_offset,
        leased=position.leased,
        waiting=position.waiting,
        dead_letters=position.dead_letters,
        behind=position.behind,
        unstarted=position.is_unstarted,
    )
