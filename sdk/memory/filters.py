"""The in-memory broker's filters: claiming one for a group, and leasing under it."""

from __future__ import annotations

from collections.abc import Iterable

from tallymq.memory.state import State
from tallymq.proto.broker_logic.errors import Error, Refused
from tallymq.proto.broker_logic.filters import Filter, conflict, is_same
from tallymq.proto.broker_logic.model import ConsumerOptions
from tallymq.proto.broker_logic.scanning import GroupScan, filter_update, group_filter
from tallymq.txn.model.commands import Lease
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
    check_free(state, live, group, topic, wanted)
    if not is_same(wanted, group_filter(lookup.group(state.shard.view, group), topic)):
        state.ensure_group(group)
        state.require(filter_update(group, topic, wanted))


def filtered(state: State, plain: Lease) -> Lease:
    """Return the command with the verdicts of the group's filter, if it has one."""
    view = state.shard.view
    info, topic = lookup.group(view, plain.group), lookup.topic(view, plain.topic)
    if info is None or topic is None or group_filter(info, plain.topic) == Filter():
        return plain
    scan = GroupScan(info, plain.topic, topic.topic_id)
    for _ in scan.advance(view, state.shard.read, plain):
        pass
    return scan.command(plain)
