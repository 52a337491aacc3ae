"""Piggybacks leases on the group commit that stores or commits messages for which consumers are waiting.

A separate lease would cost every replica a second group commit and would delay the delivery by the duration of that
commit. Sometimes a piggybacked lease finds nothing, because the frame was a duplicate or the state machine rejected it.
"""

from collections import Counter
from collections.abc import Sequence

from tallymq.service.core.cluster import Cluster
from tallymq.service.core.consume.delivery import Delivery
from tallymq.service.core.host import Shard
from tallymq.txn.model.commands import Decision
from tallymq.txn.model.types import Batch
from tallymq.txn.queries.transactions import half

INSPECTED_MAX = 8
"""How many decisions of a call are inspected to find their queues.

For a larger call, one more group commit hardly matters.
"""


class Piggyback:
    """Starts the leases. Call its methods right before proposing a command, so that the leases join the same entry."""

    def __init__(self, cluster: Cluster, delivery: Delivery) -> None:
        self._cluster = cluster
        self._delivery = delivery

    def published(self, batches: Sequence[Batch]) -> None:
        """Lease from the queues that these batches are about to be stored in."""
        if not self._delivery.is_awaited or self._cluster.host.write_error is not None:
            # A full disk rejects messages but accepts leases, so each attempt would use some of the remaining space.
            return
        for batch in batches:
            if not batch.delivery_times_ms:
                self._delivery.expect(batch.topic, batch.queue, batch.count)

    def decided(self, shard: Shard, decisions: Sequence[Decision], calls: int = 1) -> None:
        """Lease from the queues in which half messages are about to be committed, by so many joined `calls`."""
        if not self._delivery.is_awaited or not shard.is_leader:
            return
        counts = Counter[tuple[str, int]]()
        for decision in decisions[: INSPECTED_MAX * calls]:
            found = half(shard.view, decision.index, decision.batch, with_decisions=False) if decision.commit else None
            if found is not None and (committed := found.in_doubt & decision.commit):
                counts[found.topic, found.queue] += committed.bit_count()
        for (topic, queue), count in counts.items():
            self._delivery.expect(topic, queue, count)
