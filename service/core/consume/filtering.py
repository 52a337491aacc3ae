"""Leases for a group that has a filter: the leader evaluates it in time slices, then proposes the verdicts."""

from __future__ import annotations

from tallymq.proto.broker_logic.filters import Filter, is_same
from tallymq.proto.broker_logic.scanning import GroupScan, group_filter
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.consume.groups import ensure_on_shard
from tallymq.service.core.host import Shard
from tallymq.txn.model.commands import Lease
from tallymq.txn.model.outcomes import Rejection, Result
from tallymq.txn.queries import lookup


class FilteredLeases:
    """Serves one dispatcher. It keeps the verdicts that a lease did not use for the next one."""

    def __init__(self, cluster: Cluster, shard: Shard, topic_id: int) -> None:
        self._cluster = cluster
        self._shard = shard
        self._topic_id = topic_id
        self.scan: GroupScan | None = None
        """None while the group is not known to have a filter."""

    async def lease(self, plain: Lease, stated: Filter | None) -> Result:
        """Lease under the shard's copy of the filter, unless the consumer has stated another. Raises Refused."""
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
        if self.scan is None or not self.scan.is_for(info):
            self.scan = GroupScan(info, plain.topic, self._topic_id)
        for _ in self.scan.advance(shard.view, shard.read, plain):
            await self._cluster.query_slice.pause()
        # The state machine checks the version too, but a recreated group counts its versions from the start.
        if not self.scan.is_for(lookup.group(shard.view, plain.group)):
            return Rejection.FILTER_CHANGED
        return await self._cluster.ask(shard, self.scan.command(plain))
