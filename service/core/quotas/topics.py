"""Enforces the quota on topics, on the metadata leader."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from tallymq.proto.broker_logic.topics import check_topic
from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.quotas.errors import exceeded
from tallymq.txn.metadata.tenant import tenant_subject
from tallymq.txn.queries import lookup, quotas


class TopicQuota:
    """Counts the topics that are being created too, so that concurrent calls cannot exceed a quota."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._creating: list[str] = []

    @asynccontextmanager
    async def __call__(
        self, principal: Principal, name: str, queue_count: int, retention_ms: int, retention_bytes: int, **_: object
    ) -> AsyncIterator[None]:
        """Reserve a topic within the block. Raises Refused. A user's quota applies to its tenant's topics."""
        # Bad input comes first, because the caller would retry after a quota error.
        check_topic(name, queue_count, retention_ms, retention_bytes)
        metadata, tenant = self._cluster.metadata, tenant_subject(name)
        subjects = (tenant, principal.name) if tenant == tenant_subject(principal.name) else (tenant,)
        limits = {each: limit for each in subjects if tenant and (limit := quotas.of(metadata.view, each).topics)}
        if limits:
            await self._cluster.catch_up(metadata)
            wanted = {each for each in (*self._creating, name) if tenant_subject(each) == tenant}
            new = {each for each in wanted if lookup.topic(metadata.view, each) is None}
            for subject, limit in limits.items() if name in new else ():
                if quotas.topic_count(metadata.view, tenant, limit) + len(new) > limit:
                    raise exceeded(subject, "topics", limit)
        self._creating.append(name)
        try:
            yield
        finally:
            self._creating.remove(name)
