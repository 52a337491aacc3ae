"""Measures the stored bytes and transactions in doubt of tenants and users on the shards that a node leads."""

import asyncio
from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass, field

from tallymq.service.core.cluster import Cluster
from tallymq.service.core.host import Shard
from tallymq.txn.metadata.tenant import is_tenant, tenant_subject
from tallymq.txn.model import keys
from tallymq.txn.model.types import Quotas
from tallymq.txn.queries import due_checks, lookup
from tallymq.txn.queries import quotas as queries

PAGE = 100
PAUSE_S = 0.02
"""The pause after each `PAGE` reads, which bounds the CPU time of measuring however many queues there are."""
REMEMBERED_BYTES_FREE_MIN = 16 << 20
"""Nobody can delete what is remembered for retries. So a node allows as much of it as the quota, and at least this."""


@dataclass
class Stored:
    """Usage by subject. Only tenants have `record_bytes`."""

    record_bytes: Counter[str] = field(default_factory=Counter)
    in_doubt: Counter[str] = field(default_factory=Counter)


class Measurement:
    """One pass over the shards."""

    def __init__(self, table: Mapping[str, Quotas]) -> None:
        self._table = table
        self._found = Stored()
        self._remembered = Counter[str]()
        self._reads = 0

    async def run(self, cluster: Cluster) -> Stored:
        """Return the usage of the subjects in the table."""
        has_tenants = any(map(is_tenant, self._table))
        users = {subject for subject, quotas in self._table.items() if quotas.in_doubt and not is_tenant(subject)}
        for shard in cluster.led():
            if has_tenants:
                await self._measure_tenants(shard)
                await self._add(shard, keys.REMAINDER_USAGE, self._found.record_bytes)
                await self._add(shard, keys.REMEMBERED_USAGE, self._remembered)
            if has_tenants and shard is cluster.metadata:
                await self._measure_mqtt(shard)
            if users:
                await self._measure_users(shard, users)
        self._charge_remembered()
        return self._found

    async def _add(self, shard: Shard, counter: bytes, sizes: Counter[str]) -> None:
        after = ""
        while shard.is_leader and (page := queries.tenant_bytes(shard.view, counter, after, PAGE)):
            after = page[-1][0]
            sizes.update({tenant: size for tenant, size in page if tenant in self._table})
            await self._pace(len(page))

    def _charge_remembered(self) -> None:
        large = {tenant for tenant, size in self._remembered.items() if size > REMEMBERED_BYTES_FREE_MIN}
        limits = Counter[str]()
        for subject, quotas in self._table.items() if large else ():
            if quotas.stored_bytes and (tenant := tenant_subject(subject)) in large:
                limits[tenant] = max(limits[tenant], quotas.stored_bytes, REMEMBERED_BYTES_FREE_MIN)
        for tenant, limit in limits.items():
            self._found.record_bytes[tenant] += max(self._remembered[tenant] - limit, 0)

    async def _measure_tenants(self, shard: Shard) -> None:
        after = "", 0
        while shard.is_leader and (page := lookup.queues(shard.view, *after, PAGE)):
            after = page[-1].topic, page[-1].queue
            for queue in page:
                if (tenant := tenant_subject(queue.topic)) in self._table and shard.is_leader:
                    self._found.record_bytes[tenant] += queries.stored_bytes(shard.view, queue)
                    self._found.in_doubt[tenant] += queue.in_doubt
                    if queue.delayed and not queries.is_counted(shard.view):
                        self._found.record_bytes[tenant] += queries.delayed_bytes(shard.view, queue)
                        await self._pace(queries.SAMPLE)
            await self._pace(len(page))

    async def _measure_mqtt(self, shard: Shard) -> None:
        await self._add(shard, keys.SESSION_USAGE, self._found.record_bytes)
        topic_id = 0
        while page := queries.retained_bytes(shard.view, topic_id, PAGE):
            topic_id = page[-1][0] + 1
            for _, topic, size in page:
                if (tenant := tenant_subject(topic)) in self._table:
                    self._found.record_bytes[tenant] += size
            await self._pace(len(page))

    async def _measure_users(self, shard: Shard, users: set[str]) -> None:
        after: tuple[str, str] | None = None
        while shard.is_leader and (page := due_checks.check_queues(shard.view, after, PAGE)):
            after = page[-1].producer_group, page[-1].principal
            for each in page:
                if each.principal in users and shard.is_leader:
                    count = queries.in_doubt(shard.view, each.producer_group, each.principal)
                    self._found.in_doubt[each.principal] += count
                    await self._pace(min(count, PAGE))
            await self._pace(len(page))

    async def _pace(self, reads: int) -> None:
        self._reads += reads
        if self._reads >= PAGE:
            self._reads = 0
            await asyncio.sleep(PAUSE_S)
