"""Leases for a group that has a filter. The leader evaluates the filter in time slices, and proposes the results.

A group *rests* on a queue after a lease that skips every message. New messages that do not match then cause no command,
and one lease skips them all when the rest ends. A matching message, or any other work for the group, ends it at once.
"""

import asyncio
from collections.abc import Callable

from tallymq.proto.broker_logic.filters import Filter, is_same
from tallymq.proto.broker_logic.scanning import Arrivals, GroupScan, group_filter
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.consume.groups import ensure_on_shard
from tallymq.service.core.consume.unfiltered import Unfiltered
from tallymq.service.core.host import Shard
from tallymq.txn.consumption.group_options import has_consumers_filter
from tallymq.txn.model.commands import Lease
from tallymq.txn.model.outcomes import Rejection, Result
from tallymq.txn.queries import lookup

REST_S = 1.0
"""The longest rest, and so the longest that a message which does not match adds to the lag of a waiting consumer."""


class FilteredLeases:
    """Leases for one dispatcher. The filter results that a lease did not use are kept for the next lease."""

    def __init__(
        self, cluster: Cluster, shard: Shard, topic_id: int, unfiltered: Unfiltered, on_rested: Callable[[], None]
    ) -> None:
        self._cluster = cluster
        self._shard = shard
        self._topic_id = topic_id
        self._unfiltered = unfiltered
        self.scan: GroupScan | None = None
        """None while the group is not known to have a filter."""
        self._on_rested = on_rested
        self._rest: asyncio.TimerHandle | None = None

    @property
    def is_resting(self) -> bool:
        """Whether `on_rested` is due within `REST_S`."""
        return self._rest is not None

    def end_rest(self) -> None:
        """End a rest without a call of `on_rested`."""
        if self._rest is not None:
            self._rest.cancel()
            self._rest = None

    def skip(self, arrivals: Arrivals) -> bool:
        """Return whether the queue's new messages can wait for the end of a rest, because none matches."""
        return self.is_resting and self.scan is not None and self.scan.skip(arrivals)

    async def lease(self, plain: Lease, stated: Filter | None) -> Result:
        """Lease under the shard's copy of the group's filter. Raises Refused.

        Return FILTER_CHANGED if the consumer has subscribed with a different filter, `stated`.
        """
        self.end_rest()
        shard = self._shard
        if (info := lookup.group(shard.view, plain.group)) is None:
            await ensure_on_shard(self._cluster, shard, plain.group)
            info = lookup.group(shard.view, plain.group)
        current = group_filter(info, plain.topic)
        if info is None or (stated is not None and not is_same(stated, current)):
            return Rejection.FILTER_CHANGED
        if current == Filter():
            self.scan = None
            return await self._cluster.ask(shard, plain)
        skips_nothing = stated is None and has_consumers_filter(info, plain.topic)
        if skips_nothing:
            self._unfiltered.meet_filter(plain.group, plain.topic)
        if self.scan is None or not self.scan.is_for(info) or self.scan.skips_nothing != skips_nothing:
            self.scan = GroupScan(info, plain.topic, self._topic_id, skips_nothing=skips_nothing)
        for _ in self.scan.advance(shard.view, shard.read, plain):
            await self._cluster.query_slice.pause()
        # The state machine checks the version too, but a recreated group counts its versions from the start.
        if not self.scan.is_for(lookup.group(shard.view, plain.group)):
            return Rejection.FILTER_CHANGED
        if self.scan.skips_all:
            self._rest = asyncio.get_running_loop().call_later(REST_S, self._on_rested)
        return await self._cluster.ask(shard, self.scan.command(shard.view, plain))
