"""A group's options: their validation and protobuf encoding."""

from typing import Any

from msgspec.structs import asdict, replace

from tallymq.proto import admin_pb2 as pb
from tallymq.proto.broker_logic.errors import Error, Refused
from tallymq.proto.broker_logic.filters import Filter, filter_of
from tallymq.proto.broker_logic.limits import RATE_MAX
from tallymq.proto.broker_logic.validation import check_name, check_optional_name, check_range
from tallymq.proto.rates import rate_per_second
from tallymq.txn.consumption.group_options import settings_of
from tallymq.txn.consumption.provisional import held_topics
from tallymq.txn.model.commands import UpdateGroup
from tallymq.txn.model.types import GroupOptions

EXPIRES_AFTER_MS_MIN, EXPIRES_AFTER_MS_MAX = 60_000, 3_153_600_000_000
KEPT_MS_MIN, KEPT_MS_MAX = 60_000, 3_153_600_000_000
"""For dead letters. The maximum, a hundred years, stands for ever."""


def update_of(request: pb.UpdateGroupRequest) -> UpdateGroup:
    """Return the command that changes the options that a request gives."""
    given = {field.name: value for field, value in request.options.ListFields()}
    stated = filter_of(given.get("tags", ""), given.get("where", "")) or Filter()
    given |= {name: text for name, text in asdict(stated).items() if name in given}
    if per_hour := request.options.max_rate_per_hour:
        given.setdefault("max_rate", rate_per_second(per_hour))
    elif "max_rate" in given:
        # That clears the hourly rate anyway.
        given.pop("max_rate_per_hour", None)
    return UpdateGroup(request.name, GroupOptions(request.topic, **given), tuple(given))


def hold_command(group: str, topic: str) -> UpdateGroup:
    """Return the command that makes a group hold a topic's messages for its first consumer."""
    return UpdateGroup(group, GroupOptions(topic, holds_messages=True), ("holds_messages",))


def check_update(update: UpdateGroup) -> None:
    """Reject invalid names and options."""
    options = update.options
    check_name(update.name, "name")
    check_optional_name(options.topic, "topic")
    if not set(update.changed) <= set(pb.GroupOptions.DESCRIPTOR.fields_by_name):
        raise Refused(Error.MALFORMED_REQUEST, "unknown group option")
    check_range(options.expires_after_ms, EXPIRES_AFTER_MS_MIN, EXPIRES_AFTER_MS_MAX, "expires_after_ms", zero=True)
    check_range(options.dead_letters_kept_ms, KEPT_MS_MIN, KEPT_MS_MAX, "dead_letters_kept_ms", zero=True)
    check_range(options.max_rate, 0, RATE_MAX, "max_rate")
    check_range(options.max_rate_per_hour, 0, RATE_MAX, "max_rate_per_hour")
    if options.max_rate_per_hour and options.max_rate != rate_per_second(options.max_rate_per_hour):
        raise Refused(Error.OUT_OF_RANGE, "max_rate and max_rate_per_hour are different rates; give only one")
    if options.topic and "expires_after_ms" in update.changed:
        raise Refused(Error.OUT_OF_RANGE, "expires_after_ms applies to the whole group, so the topic must be empty")
    if not options.topic and {"tags", "where"} & {*update.changed}:
        raise Refused(Error.MISSING_FIELD, "topic: a filter applies to one topic")
    filter_of(options.tags, options.where)


def options_fields(options: tuple[GroupOptions, ...]) -> dict[str, Any]:
    """Return the fields of a `Group` message that hold its options."""
    visible = [replace(settings_of(each), holds_messages=False) for each in options]
    shown = {each.topic: each for each in visible if each != GroupOptions(each.topic)}
    of_group = shown.pop("", None)
    return {
        "held_topics": held_topics(options),
        "options": None if of_group is None else _message(of_group),
        "topic_options": [_topic_message(each) for each in shown.values()],
    }


def _topic_message(options: GroupOptions) -> pb.GroupTopicOptions:
    setter = pb.FilterSetter.Name(options.filter_setter)
    return pb.GroupTopicOptions(topic=options.topic, options=_message(options), filter_setter=setter)


def _message(options: GroupOptions) -> pb.GroupOptions:
    return pb.GroupOptions(**{name: getattr(options, name) for name in pb.GroupOptions.DESCRIPTOR.fields_by_name})
