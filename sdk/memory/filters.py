"""The in-memory broker's filters: claiming one for a group, and leasing under it."""

from collections.abc import Iterable, Sequence

from tallymq.memory.state import State
from tallymq.proto.broker_logic.errors import Error, Refused
from tallymq.proto.broker_logic.filter_setters import check_replaceable, with_setter
from tallymq.proto.broker_logic.filters import Filter, conflict, is_same
from tallymq.proto.broker_logic.model import ConsumerOptions
from tallymq.proto.broker_logic.scanning import GroupScan, filter_update, group_filter
from tallymq.txn.consumption.group_options import has_consumers_filter
from tallymq.txn.model.commands import Lease, UpdateGroup
from tallymq.txn.model.types import FilterSetter
from tallymq.txn.queries import lookup


def check_free(state: State, live: Iterable[ConsumerOptions], group: str, topic: str, wanted: Filter) -> None:
    """Raise Refused FILTER_CONFLICT if a live consumer of the group has stated another filter."""
    for each in live:
        if each.group == group and each.filter is not None and not is_same(each.filter, wanted):
            raise conflict(group, topic, group_filter(lookup.group(state.shard.view, group), topic))


def claim(state: State, live: Iterable[ConsumerOptions], group: str, topic: str, wanted: Filter) -> None:
    """Make `wanted` the group's filter on a topic. Raises Refused."""
    if not state.queue_count(topic):
        raise Refused(Error.UNKNOWN_TOPIC, topic)
    check_replaceable(lookup.group(state.shard.view, group), topic, wanted)
    check_free(state, live, group, topic, wanted)
    if not is_same(wanted, group_filter(lookup.group(state.shard.view, group), topic)):
        state.ensure_group(group)
        store(state, filter_update(group, topic, wanted), FilterSetter.CONSUMER)


def store(state: State, update: UpdateGroup, setter: FilterSetter) -> None:
    """Apply an update, with the setter of its filter. Raises Refused."""
    state.require(with_setter(lookup.group(state.shard.view, update.name), update, setter, state.now_ms))


def must_wait(state: State, live: Iterable[ConsumerOptions], options: ConsumerOptions) -> bool:
    """Return whether a consumer's filter would skip messages that a live consumer without a filter wants."""
    return (
        options.filter is not None
        and any(each.group == options.group and each.filter is None for each in live)
        and has_consumers_filter(lookup.group(state.shard.view, options.group), options.topic)
    )


def release_unstated(state: State, live: Sequence[ConsumerOptions], topic: str) -> None:
    """Remove each filter that a consumer has set on a topic, if the group's live consumers all state none."""
    stating = {each.group for each in live if each.filter is not None}
    for group in sorted({each.group for each in live} - stating):
        if has_consumers_filter(lookup.group(state.shard.view, group), topic):
            store(state, filter_update(group, topic, Filter()), FilterSetter.CONSUMER)


def filtered(state: State, plain: Lease, stated: Filter | None) -> Lease:
    """Return the command with the verdicts of the group's filter, if it has one, for a consumer that `stated` this."""
    view = state.shard.view
    info, topic = lookup.group(view, plain.group), lookup.topic(view, plain.topic)
    if info is None or topic is None or group_filter(info, plain.topic) == Filter():
        return plain
    skips_nothing = stated is None and has_consumers_filter(info, plain.topic)
    scan = GroupScan(info, plain.topic, topic.topic_id, skips_nothing=skips_nothing)
    for _ in scan.advance(view, state.shard.read, plain):
        pass
    return scan.command(view, plain)
