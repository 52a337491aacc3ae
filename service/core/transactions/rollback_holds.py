"""Keeps the rollback of a RocketMQ checker from overtaking the sender's commit.

A RocketMQ checker writes no fence row, so nothing stops the sender's database transaction from committing after the
check. While that transaction is still open, the checker finds no row and answers with a rollback.
"""

from tallymq.proto.broker_logic.model import Handle
from tallymq.service.config.settings import ServerSettings
from tallymq.service.core.access.authorizer import Authorizer, Principal
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.host import Shard
from tallymq.service.core.transactions.checks import Checks
from tallymq.service.core.transactions.producers import OpenCheck
from tallymq.txn.model.answers import HalfInfo
from tallymq.txn.model.commands import ANY_PRINCIPAL
from tallymq.txn.queries import transactions

RECONNECT_INTERVALS = 2
"""For this many check intervals, a sender without a connection is assumed to be reconnecting to another server."""


class RollbackHolds:
    """Decides which rollbacks to hold back, on the shards that this node leads."""

    def __init__(self, cluster: Cluster, authorizer: Authorizer, checks: Checks, settings: ServerSettings) -> None:
        self._cluster = cluster
        self._authorizer = authorizer
        self._checks = checks
        self._hold_ms = settings.rocketmq_rollback_hold_ms
        self._reconnect_ms = RECONNECT_INTERVALS * settings.rocketmq_check_interval_ms

    async def hold_rollback(self, principal: Principal, group: str, handle: Handle) -> bool:
        """Return whether the sender may still commit. The rollback then counts as the answer UNKNOWN.

        Raises Refused.
        """
        owner = self._authorizer.owner_of_decisions(principal, group)
        shard = self._cluster.shard_of_handle(handle.shard)
        await self._cluster.catch_up(shard)
        half = transactions.half(shard.view, handle.index, handle.batch, with_decisions=False)
        if half is None or half.producer_group != group or owner not in (half.principal, ANY_PRINCIPAL):
            return False
        if not half.in_doubt >> handle.record & 1 or not self._may_commit(half, shard):
            return False
        asked = OpenCheck(shard.number, half.index, half.batch, half.instance, half.sequence, 1 << handle.record)
        self._checks.shards[shard.number].unknown(asked)
        return True

    def _may_commit(self, half: HalfInfo, shard: Shard) -> bool:
        producers, age_ms = self._checks.producers, shard.clock_ms - half.prepared_ms
        if age_ms < 0:
            # The batch was prepared before the shard's time stepped back, so count its age from the start of this
            # leadership.
            age_ms = shard.clock_ms - self._checks.shards[shard.number].leading_since_ms
        if age_ms >= self._hold_ms:
            return False
        if producers.own((half.producer_group, half.principal), half.instance) is not None:
            return True
        if shard.clock_ms - self._checks.shards[shard.number].leading_since_ms < self._reconnect_ms:
            # A new leader may not have heard of the sender's session yet.
            return True
        gone_s = producers.since_left_s(half.instance)
        return (age_ms if gone_s is None else min(age_ms, 1_000 * gone_s)) < self._reconnect_ms
