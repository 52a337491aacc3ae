"""While there are tenants or quotas, each node measures its usage and exchanges it for an allotment every second.

Without a metadata leader, a node keeps its last allotment. A shard's usage counters begin with the first tenant.
"""

import asyncio
from collections.abc import Mapping
from contextlib import suppress
from time import monotonic

import structlog

from tallymq.service.core.alarm import Alarm
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.errors import Refused
from tallymq.service.core.forwarding.codec import Signature
from tallymq.service.core.forwarding.rpc import Rpc
from tallymq.service.core.quotas.charges import Charges
from tallymq.service.core.quotas.enforcer import Enforcer
from tallymq.service.core.quotas.ledger import Allotment, Ledger, Report
from tallymq.service.core.quotas.storage import Measurement
from tallymq.service.observability.metrics import Metrics
from tallymq.txn.metadata.tenant import is_tenant
from tallymq.txn.model.commands import CountUsage
from tallymq.txn.queries.quotas import is_counted

INTERVAL_MS = 1_000
ANSWER_S = 2.0
COUNTED_AT_ONCE = 1_000
METHOD = "quotas.exchange"

log = structlog.get_logger("tallymq.service.core.quotas")


class Exchange:
    """The background work of quotas on one node. Only nodes can call it: `rpc` is that of the peer links."""

    def __init__(
        self,
        cluster: Cluster,
        enforcer: Enforcer,
        metrics: Metrics,
        ledger: Ledger,
        connections: Mapping[str, int],
        rpc: Rpc,
    ) -> None:
        self._cluster = cluster
        self._enforcer = enforcer
        self._charges = Charges(cluster, enforcer, metrics)
        self._ledger = ledger
        self._connections = connections
        self._rpc = rpc
        self._counting = Alarm(cluster.now_ms, self._count, log.bind(work="counting usage"))
        self._measuring = Alarm(cluster.now_ms, self._measure, log.bind(work="measuring usage"))
        self._reporting = Alarm(cluster.now_ms, self._report, log.bind(work="reporting usage"))
        rpc.register(METHOD, SIGNATURE, lambda _peer, **arguments: self.answer(**arguments))

    def start(self) -> None:
        """Load the quotas, and start measuring and reporting."""
        self._reload()
        self._counting.start()
        self._measuring.start()
        self._reporting.start()

    def stop(self) -> None:
        """Stop the background work."""
        self._counting.stop()
        self._measuring.stop()
        self._reporting.stop()

    def metadata_changed(self) -> None:
        """Put changed quotas in force."""
        if self._reload():
            self._counting.ring()
            self._measuring.ring()
            self._reporting.set_due(self._cluster.now_ms() + INTERVAL_MS)

    def _reload(self) -> bool:
        has_changed = self._enforcer.reload()
        self._cluster.charges = self._charges if self._enforcer.table else None
        return has_changed

    async def _count(self) -> None:
        """Have the led shards count what they stored before they kept accounts."""
        cluster, command = self._cluster, CountUsage(COUNTED_AT_ONCE)
        if not any(map(is_tenant, self._enforcer.table)):
            return
        self._counting.set_due(cluster.now_ms() + INTERVAL_MS)
        for shard in cluster.led():
            # The next round retries.
            with suppress(Refused):
                while shard.is_leader and not is_counted(shard.view):
                    began_s = monotonic()
                    await cluster.require(shard, command)
                    await asyncio.sleep(monotonic() - began_s)

    async def _measure(self) -> None:
        enforcer = self._enforcer
        counted = enforcer.added_bytes.copy()
        enforcer.stored = await Measurement(enforcer.table).run(self._cluster)
        enforcer.added_bytes -= counted
        if enforcer.table:
            self._measuring.set_due(self._cluster.now_ms() + INTERVAL_MS)

    async def _report(self) -> None:
        enforcer, leader = self._enforcer, self._cluster.metadata.leader
        if not enforcer.table:
            enforcer.allotments = {}
            return
        self._reporting.set_due(self._cluster.now_ms() + INTERVAL_MS)
        reports = enforcer.report(self._connections)
        with suppress(Refused, TimeoutError):
            async with asyncio.timeout(ANSWER_S):
                if leader == self._cluster.node:
                    enforcer.allotments = await self.answer(leader, reports)
                else:
                    enforcer.allotments = await self._rpc.call(leader, METHOD, SIGNATURE, self._cluster.node, reports)

    async def answer(self, node: str, reports: dict[str, Report]) -> dict[str, Allotment]:
        """On the metadata leader: record a node's reports and return its allotments. Raises Refused NOT_LEADER."""
        self._cluster.require_leader(self._cluster.metadata)
        self._ledger.record(node, reports, monotonic())
        return self._ledger.allotments(node, self._enforcer.table, monotonic())


SIGNATURE = Signature(Exchange.answer)
