"""What a group gives up on a topic, and when it may neither leave nor be deleted. For the server and `memory://`."""

from collections.abc import Sequence
from dataclasses import dataclass

from msgspec import Struct

from tallymq.proto import admin_pb2 as pb
from tallymq.proto.broker_logic.errors import Error, Refused
from tallymq.proto.broker_logic.lag import unfinished_on
from tallymq.txn.consumption.group_options import has_settings, options_of
from tallymq.txn.model.answers import GroupInfo, TopicInfo
from tallymq.txn.model.types import View
from tallymq.txn.queries import departures, lookup


class Stake(Struct, frozen=True, array_like=True):
    """What a group has on one queue. Without a position there, all the queue's messages count as `unread`."""

    has_position: bool
    unread: int
    dead_letters: int = 0
    leased: int = 0
    is_claimed: bool = False
    """Whether a consumer by offsets reads the queue."""
    queue: int = 0
    watermark: int = 0
    in_flight: int = 0
    is_started: bool = False
    """Whether the position is the group's own, and does not only hold the messages for its first consumer."""


@dataclass(frozen=True)
class Departure:
    """The fields of LeaveTopicReply."""

    unread: int
    dead_letters: int
    was_member: bool


def stake_on(view: View, group: str, topic: TopicInfo, queue: int, now_ms: int) -> Stake:
    """Return what a group has on one of a shard's queues."""
    info = lookup.queue(view, topic.name, queue)
    if info is None or info.topic_id != topic.topic_id:
        return Stake(has_position=False, unread=0, queue=queue)
    position = lookup.group_queue(view, group, topic.name, queue)
    next_offset = info.first_offset if position is None else position.next_offset
    unread = unfinished_on(info, position) - departures.others_redrives_ahead(
        view, group, topic.name, queue, next_offset
    )
    if position is None:
        return Stake(has_position=False, unread=unread, queue=queue)
    is_busy = position.leased > 0 and departures.has_running_lease(view, group, topic.topic_id, queue, now_ms)
    return Stake(
        has_position=True,
        unread=unread,
        dead_letters=position.dead_letters,
        leased=position.leased if is_busy else 0,
        is_claimed=departures.is_reserved(view, group, topic.topic_id, queue, now_ms),
        queue=queue,
        watermark=position.floor_offset,
        in_flight=position.leased + position.waiting + position.behind,
        is_started=not position.is_unstarted,
    )


def plan_departure(group: GroupInfo, topic: str, stakes: Sequence[Stake], *, is_read: bool) -> Departure:
    """Return what a group gives up on a topic. Raises Refused GROUP_IN_USE while the group reads it."""
    message = "The group is reading the topic, so it has not left."
    require_unused(group.name, topic, stakes, is_read=is_read, message=message)
    if any(each.has_position for each in stakes):
        return Departure(sum(each.unread for each in stakes), sum(each.dead_letters for each in stakes), True)
    has_options = has_settings(options_of(group, topic))
    has_policy = any(each.topic == topic for each in group.policies)
    return Departure(unread=0, dead_letters=0, was_member=has_options or has_policy)


def require_unused(group: str, topic: str, stakes: Sequence[Stake], *, is_read: bool, message: str = "") -> None:
    """Raise Refused GROUP_IN_USE while a group reads a topic or has leases there. `message` replaces the error's."""
    if is_read or any(each.is_claimed for each in stakes):
        hint = "Stop its consumers of this topic first. One that polls counts for 10 s, and one by offsets for 45 s."
        raise Refused(Error.GROUP_IN_USE, f"{group} reads {topic}", message=message, hint=hint)
    # A poller may take much longer over its messages than the time for which a poll counts.
    if leased := sum(each.leased for each in stakes):
        detail = f"{group} has leases on {leased:,} of the messages of {topic}"
        hint = "Wait until they are acknowledged or their leases expire. A reset to `latest` ends the leases at once."
        raise Refused(Error.GROUP_IN_USE, detail, message=message, hint=hint)


def departure_message(departure: Departure) -> pb.LeaveTopicReply:
    """Encode the result of a departure or a dry run."""
    return pb.LeaveTopicReply(**vars(departure))
