"""Leases for a group that has a filter. The leader evaluates the filter in time slices, and proposes the results."""

from __future__ import annotations

from tallymq.proto.broker_logic.filters import Filter, is_same
from tallymq.proto.broker_logic.scanning import GroupScan, group_filter
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.consume.groups import ensure_on_shard
from tallymq.service.core.consume.unfiltered import Unfiltered
from tallymq.service.core.host import Shard
from tallymq.txn.consumption.group_options import has_consumers_filter
from tallymq.txn.model.commands import Lease
from tallymq.txn.model.outcomes import Rejection, Result
from tallymq.txn.queries import lookup


class FilteredLeases:
    """Leases for one dispatcher. The filter results that a lease did not use are kept for the next lease."""

    def __init__(self, cluster: Cluster, shard: Shard, topic_id: int, unfiltered: Unfiltered) -> None:
        self._cluster = cluster
        self._shard = shard
        self._topic_id = topic_id
        self._unfiltered = unfiltered
        self.scan: GroupScan | None = None
        """None while the group is not known to have a filter."""

    async def lease(self, plain: Lease, stated: Filter | None) -> Result:
        """Lease under the shard's copy of the group's filter. Raises Refused.

        Return FILTER_CHANGED if the consumer has subscribed with a different filter, `stated`.
        """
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
        return await self._cluster.ask(shard, self.scan.command(plain))
