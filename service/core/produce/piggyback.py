"""Messages that are about to become visible: who waits for them leases them in the round that stores or commits them.

A lease that comes after is a round of its own, with all that costs every node, and the message reaches its consumer
only after both. Now and then such a lease finds nothing: a frame came twice, or was refused by the rules.
"""

from __future__ import annotations

from collections.abc import Sequence

from tallymq.service.core.cluster import Cluster
from tallymq.service.core.consume.delivery import Delivery
from tallymq.service.core.host import Shard
from tallymq.txn.model.commands import Decision
from tallymq.txn.model.types import Batch
from tallymq.txn.queries.transactions import half

LOOKED_AT_MAX = 8
"""Decisions of one call of which the queues are looked up: many bring so much that a round more hardly counts."""


class Expected:
    """Called right before the command is proposed, so that the leases follow it into the same entry."""

    def __init__(self, cluster: Cluster, delivery: Delivery) -> None:
        self._cluster = cluster
        self._delivery = delivery

    def published(self, batches: Sequence[Batch]) -> None:
        """Batches are about to be stored."""
        if not self._delivery.is_awaited or self._cluster.host.refusal is not None:
            # On a full disk messages are refused and leases are not: each try would cost some of the room that is left.
            return
        for batch in batches:
            if not batch.delivery_times_ms:
                self._delivery.expect(batch.topic, batch.queue)

    def decided(self, shard: Shard, decisions: Sequence[Decision]) -> None:
        """Half messages are about to be decided."""
        if not self._delivery.is_awaited or not shard.is_leader:
            return
        for decision in decisions[:LOOKED_AT_MAX]:
            found = half(shard.view, decision.index, decision.batch, with_decisions=False) if decision.commit else None
            if found is not None and found.in_doubt & decision.commit:
                self._delivery.expect(found.topic, found.queue)
