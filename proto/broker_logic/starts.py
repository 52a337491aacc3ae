"""When a group may start where another one stands, and what it gets. For the server and `memory://`."""

import secrets
from collections.abc import Sequence
from dataclasses import dataclass

from tallymq.proto import admin_pb2 as pb
from tallymq.proto.broker_logic.departures import Stake, require_unused
from tallymq.proto.broker_logic.errors import Error, Refused
from tallymq.proto.broker_logic.filter_setters import inherited_filter
from tallymq.proto.broker_logic.filters import Filter
from tallymq.proto.broker_logic.validation import check_name
from tallymq.txn.consumption.starting import COPIED_MAX
from tallymq.txn.model.answers import TopicInfo
from tallymq.txn.model.commands import BeginReset
from tallymq.txn.model.types import QueueTarget, Reset, View
from tallymq.txn.queries import departures, lookup, resets


@dataclass(frozen=True)
class Start:
    """The fields of StartGroupReply."""

    unread: int = 0
    dead_letters: int = 0
    is_repeat: bool = False


@dataclass(frozen=True)
class Party:
    """One of the two groups, with what it has on each queue, and whether a consumer of it reads the topic."""

    name: str
    stakes: Sequence[Stake]
    is_read: bool


def check_start(group: str, topic: str, like: str) -> None:
    """Reject invalid names."""
    check_name(group, "group")
    check_name(topic, "topic")
    check_name(like, "like")
    if like == group:
        raise Refused(Error.OUT_OF_RANGE, "like must name another group")


def earlier_start(metadata: View, group: str, topic: str, like: str) -> Reset | None:
    """Return the logged start that a request repeats. One from before the group left the topic does not count."""
    left_ms = departures.left_topic_ms(lookup.group(metadata, group), topic)
    logged = (each for each, _ in resets.logged(metadata, group))
    return next((each for each in logged if (each.topic, each.like) == (topic, like) and each.time_ms > left_ms), None)


def plan_start(metadata: View, topic: TopicInfo, new: Party, other: Party, stated: Filter | None) -> Start:
    """Return what a group gets by starting like another, with the filter that the request `stated`. Raises Refused."""
    if topic.deleting:
        raise Refused(Error.TOPIC_DELETING, topic.name)
    if any(each.is_started for each in new.stakes):
        raise Refused(
            Error.GROUP_IN_USE,
            f"{new.name} has a position on {topic.name}",
            message="The group has started on the topic already, so it was not moved.",
            hint=f"To give up that position, run `tallymq group leave {new.name} {topic.name}` first.",
        )
    if not any(each.is_started for each in other.stakes):
        raise Refused(
            Error.UNKNOWN_GROUP,
            f"{other.name} has no position on {topic.name}",
            message="The other group has never read the topic, or has left it.",
            hint=f"`tallymq topic show {topic.name}` lists the topic's groups.",
        )
    if stated is None:
        _require_filter(metadata, topic.name, new.name, other.name)
    for party in (other, new):
        message = "A group is reading the topic, so nothing was changed."
        require_unused(party.name, topic.name, party.stakes, is_read=party.is_read, message=message)
    if any(reset.topic == topic.name and not is_finished for reset, is_finished in resets.logged(metadata, other.name)):
        raise Refused(Error.RESET_IN_PROGRESS, other.name)
    for stake in other.stakes:
        if (count := stake.in_flight + stake.dead_letters) > COPIED_MAX:
            raise Refused(
                Error.OUT_OF_RANGE,
                f"{other.name} has {count:,} on queue {stake.queue}, and the limit is {COPIED_MAX:,}",
                message="The other group has too many dead letters and messages that wait for a retry or their key.",
                hint="Let it finish some of them, or redrive or discard its dead letters.",
            )
    return Start(sum(each.unread for each in other.stakes), sum(each.dead_letters for each in other.stakes))


def _require_filter(metadata: View, topic: str, group: str, like: str) -> None:
    """Refuse a start after which the handler would get the messages that an operator's filter has kept from it."""
    # A filter in a consumer's code needs no check, because it moves with the handler.
    others = inherited_filter(lookup.group(metadata, like), topic)
    if others != Filter() and inherited_filter(lookup.group(metadata, group), topic) == Filter():
        raise Refused(
            Error.FILTER_CONFLICT,
            f"{like} has {others}",
            message="The other group has a filter and this one would get every message, so nothing was changed.",
            hint="State the group's filter with `--tags` and `--where`, or pass `--tags '*'` if it has none.",
        )


def begin_command(group: str, topic: TopicInfo, other: Party, by: str) -> BeginReset:
    """Return the command that logs a start and hands it to the shards."""
    reset = Reset(topic.name, f"like {other.name}", by, secrets.token_hex(16), False, 0, 0, like=other.name)
    # Ascending, because an added queue must not deliver before its parent has its position.
    targets = [QueueTarget(each.queue, each.watermark) for each in sorted(other.stakes, key=lambda each: each.queue)]
    return BeginReset(group, topic.topic_id, reset, tuple(targets))


def require_not_copied(metadata: View, group: str, topic: str = "") -> None:
    """Raise Refused RESET_IN_PROGRESS while another group is starting like this one, on this topic or on any."""
    for pending in resets.starts_like(metadata, group):
        if topic in ("", pending.reset.topic):
            raise Refused(
                Error.RESET_IN_PROGRESS,
                f"{pending.group} is starting like {group} on {pending.reset.topic}",
                message="Another group still needs this group's position, so nothing was changed.",
                hint=f"Wait until `tallymq group show {pending.group}` lists the start as finished.",
            )


def start_message(start: Start) -> pb.StartGroupReply:
    """Encode the result of a start or a dry run."""
    return pb.StartGroupReply(**vars(start))
