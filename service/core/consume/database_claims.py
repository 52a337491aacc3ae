"""Holds the consumers' `ClaimGroup` calls on the metadata shard's leader. `group_claims` has their logic."""

import asyncio

import structlog

from tallymq.proto.broker_logic.group_claims import Claim, DatabaseConflict, GroupClaims, Verdict, moved_topics
from tallymq.proto.broker_logic.validation import WAIT_MS_MAX, check_range
from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.errors import Refused
from tallymq.service.core.lifecycle import Draining
from tallymq.service.core.tasks import Tasks
from tallymq.service.core.upgrade import enable_version
from tallymq.txn.model.types import DATABASE_EXCLUSIONS_VERSION
from tallymq.txn.queries import lookup

log = structlog.get_logger("tallymq.service.core.consume.database_claims")


class DatabaseClaims:
    """The databases of all groups, as far as this node has heard of them since it became the leader."""

    def __init__(self, cluster: Cluster, draining: Draining) -> None:
        self._cluster = cluster
        self._draining = draining
        self._claims = GroupClaims(
            lambda name: lookup.group(cluster.metadata.view, name), lambda: cluster.metadata.view
        )
        self._storing = asyncio.Lock()

    async def claim(self, group: str, topic: str, claim: Claim, wait_ms: int) -> Verdict:
        """Return whether a consumer must wait, once that is news to it or after `wait_ms`. Raises Refused."""
        check_range(wait_ms, 0, WAIT_MS_MAX, "wait_ms")
        self._draining.check()
        # A new leader must have applied the exclusions that its predecessor has stored.
        await self._cluster.catch_up(self._cluster.metadata)
        news = asyncio.Event()
        call = self._claims.open(group, topic, claim, self._now_ms, news.set)
        try:
            try:
                await self._store(group, topic)
            except Refused as refused:
                # They hold while this node leads, and the next call tries again.
                log.debug("a group's excluded databases were not stored", group=group, topic=topic, error=str(refused))
                self._cluster.require_leader(self._cluster.metadata)
            has_timed_out = False
            if wait_s := min(wait_ms, call.patience_ms(self._now_ms)) / 1_000:
                with Tasks() as tasks:
                    has_timed_out = await tasks.until_first(self._draining, tasks.start(news.wait()), timeout_s=wait_s)
                self._cluster.require_leader(self._cluster.metadata)
            return call.answer(self._now_ms, has_timed_out=has_timed_out)
        finally:
            call.close(self._now_ms)

    async def move_group(self, principal: Principal, group: str, database: str) -> list[str]:
        """Give a group to a database, and return the topics on which its consumers had waited. Raises Refused."""
        await self._cluster.catch_up(self._cluster.metadata)
        has_waited = self._claims.move(group, database, self._now_ms)
        for topic in has_waited:
            await self._store(group, topic)
        if moved := moved_topics(has_waited):
            log.info("moved a group to another database", group=group, database=database, by=principal.name)
        return moved

    async def _store(self, group: str, topic: str) -> None:
        """Commit a group's changed exclusions. Until all nodes can store them, only this leader knows them."""
        cluster = self._cluster
        if not self._claims.has_changed(group, topic):
            return
        # One at a time, so that older exclusions cannot overwrite newer ones.
        async with self._storing:
            is_enabled = await enable_version(cluster, cluster.metadata, DATABASE_EXCLUSIONS_VERSION)
            if is_enabled and (update := self._claims.update(group, topic, self._now_ms)) is not None:
                await cluster.require(cluster.metadata, update)

    @property
    def _now_ms(self) -> int:
        """The shard's time, because ranks must be comparable between its leaders."""
        return self._cluster.metadata.clock_ms

    def leadership_changed(self) -> None:
        """If this node no longer leads the metadata shard, forget everything, and send the calls to the new leader."""
        if not self._cluster.metadata.is_leader:
            self._claims.clear()

    def group_changed(self, group: str) -> None:
        """Tell a group's consumers of a change of its filter in the metadata shard."""
        self._claims.group_changed(group)

    def conflicts(self) -> list[DatabaseConflict]:
        """Return one problem of each group and topic that has any. Only the metadata leader knows them."""
        return self._claims.conflicts(self._now_ms)
