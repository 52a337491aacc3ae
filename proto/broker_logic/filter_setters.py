"""Who set a group's filter, and which filter a consumer that states none inherits. For the server and `memory://`."""

from msgspec.structs import replace

from tallymq.proto.broker_logic.errors import Error, Refused
from tallymq.proto.broker_logic.filters import Filter, is_same
from tallymq.proto.broker_logic.scanning import filter_after, group_filter
from tallymq.txn.consumption.group_options import has_consumers_filter, options_of
from tallymq.txn.model.answers import GroupInfo
from tallymq.txn.model.commands import UpdateGroup
from tallymq.txn.model.types import FilterSetter, GroupOptions


def inherited_filter(info: GroupInfo | None, topic: str) -> Filter:
    """Return the filter that applies to a consumer that states none."""
    return Filter() if has_consumers_filter(info, topic) else group_filter(info, topic)


def check_replaceable(info: GroupInfo | None, topic: str, wanted: Filter) -> None:
    """Raise Refused FILTER_CONFLICT if a consumer states a filter that differs from an operator's.

    The consumer's filter would end with that consumer, as after a brief rollback, and the group would then have none.
    """
    operators = inherited_filter(info, topic)
    if info is not None and operators != Filter() and not is_same(wanted, operators):
        raise Refused(
            Error.FILTER_CONFLICT,
            f"group {info.name} on {topic} has {operators}",
            message="An operator has set another filter for the group, so this consumer gets no messages.",
            hint="Give the consumer that filter or none, or change the group's with `tallymq group update`.",
        )


def lacks_setter(info: GroupInfo | None, topic: str) -> bool:
    """Return whether a group has a filter from before setters were stored.

    It counts as an operator's until a consumer states it. Otherwise it would outlast its removal from that consumer.
    """
    return _lacks_setter(_options(info, topic))


def with_default_setters(info: GroupInfo) -> GroupInfo:
    """Return a group as clients see it, with an operator as the setter of each filter that lacks one."""
    options = tuple(
        replace(each, filter_setter=FilterSetter.OPERATOR.value) if _lacks_setter(each) else each
        for each in info.options
    )
    return replace(info, options=options)


def with_setter(
    info: GroupInfo | None, update: UpdateGroup, setter: FilterSetter, now_ms: int, *, may_be_outdated: bool = False
) -> UpdateGroup:
    """Return an update that also stores who has set the filter, if it sets one.

    If the cluster may have lost a change, an operator who confirms the present filter overrules that change.
    """
    if {"tags", "where"}.isdisjoint(update.changed):
        return update
    topic = update.options.topic
    wanted = filter_after(info, update)
    inherited = wanted if setter == FilterSetter.OPERATOR else Filter()
    time_ms = _options(info, topic).inherited_filter_ms
    if inherited != inherited_filter(info, topic) or (may_be_outdated and setter == FilterSetter.OPERATOR):
        # The previous time may come from a site whose clock is ahead.
        time_ms = max(now_ms, time_ms + 1)
    return _recording(update, wanted, setter, time_ms)


def mirrored_update(info: GroupInfo | None, update: UpdateGroup, time_ms: int) -> UpdateGroup | None:
    """Return the update for a filter that a mirror's source set at `time_ms`, or None if the group keeps its own."""
    topic = update.options.topic
    wanted = filter_after(info, update)
    current = group_filter(info, topic)
    own_ms = _options(info, topic).inherited_filter_ms
    if has_consumers_filter(info, topic) and not is_same(wanted, current):
        # This site's consumers have asked for their filter.
        return None
    is_first = not own_ms and current == Filter() and wanted != Filter()
    if time_ms > own_ms or is_first:
        return _recording(update, wanted, FilterSetter.OPERATOR, time_ms)
    return None


def _lacks_setter(options: GroupOptions) -> bool:
    return bool(options.tags or options.where) and options.filter_setter == FilterSetter.UNKNOWN


def _recording(update: UpdateGroup, wanted: Filter, setter: FilterSetter, time_ms: int) -> UpdateGroup:
    stored = FilterSetter.UNKNOWN if wanted == Filter() else setter
    options = replace(update.options, filter_setter=stored.value, inherited_filter_ms=time_ms)
    return UpdateGroup(update.name, options, (*update.changed, "filter_setter", "inherited_filter_ms"))


def _options(info: GroupInfo | None, topic: str) -> GroupOptions:
    return GroupOptions(topic) if info is None else options_of(info, topic)
