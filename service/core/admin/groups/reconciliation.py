"""What a client needs to reconcile or prune a group's inbox. Each call needs the leader of its queue."""

from tallymq.proto.broker_logic.reconciliation import (
    Redelivery,
    Scan,
    Scanned,
    Scanner,
    check_scan,
    redeliver_command,
    repair_check,
    without_overtaken,
)
from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.overtaking import check_deadline_s, run_check
from tallymq.service.core.shares.pools import Pools
from tallymq.service.core.upgrade import require_version
from tallymq.txn.model import jumps
from tallymq.txn.model.draft import reading
from tallymq.txn.model.outcomes import Redelivered
from tallymq.txn.model.versions import machine_version

SCANS_MAX = 2
"""Scans that a node runs at a time."""


class ReconciliationAdmin:
    """Reconciliation use cases."""

    def __init__(self, cluster: Cluster, pools: Pools) -> None:
        self._cluster = cluster
        self._scans = pools.get("group_scans", SCANS_MAX, "scans")

    async def scan_group(self, principal: Principal, scan: Scan) -> Scanned:
        """List a page of a queue's messages with their fates for a group, in time slices."""
        check_scan(scan)
        topic = self._cluster.topic(scan.topic)
        shard = self._cluster.shard_of_queue(topic, scan.queue)
        await self._cluster.catch_up(shard)
        scanner = Scanner(lambda: shard.view, shard.read, scan)
        async with self._scans.queue(principal.name):
            # Clients prune their inboxes by this time, which cannot be undone.
            time_ms = jumps.certain_ms(reading(shard.view), shard.clock.recorded_ms)
            for _ in scanner.run(topic.topic_id, time_ms):
                await self._cluster.query_slice.pause()
        scanner.scanned.holds_repairs = True
        return scanner.scanned

    async def redeliver_messages(self, principal: Principal, redelivery: Redelivery) -> int:
        """Deliver finished messages to one group again, and return how many. Overtaken ones are left out."""
        command = redeliver_command(redelivery)
        topic = self._cluster.topic(command.topic)
        shard = self._cluster.shard_of_queue(topic, command.queue)
        if topic.ordered_by_key and not redelivery.include_overtaken:
            await self._cluster.catch_up(shard)
            check = repair_check(shard, topic, command, redelivery.following)
            await run_check(check.steps(), self._cluster.query_slice.pause, check_deadline_s())
            command = without_overtaken(command, check)
            await require_version(self._cluster, shard, machine_version([command]))
        result = await self._cluster.require(shard, command)
        assert isinstance(result, Redelivered)
        return result.count
