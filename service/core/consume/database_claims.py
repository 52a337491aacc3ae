"""Holds the consumers' `ClaimGroup` calls on the metadata shard's leader. `group_claims` has their logic."""

from __future__ import annotations

import asyncio

from tallymq.proto.broker_logic.group_claims import Claim, DatabaseConflict, GroupClaims, Verdict
from tallymq.proto.broker_logic.validation import WAIT_MS_MAX, check_range
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.lifecycle import Draining
from tallymq.service.core.tasks import Tasks


class DatabaseClaims:
    """The databases of all groups, as far as this node has heard of them since it became the leader."""

    def __init__(self, cluster: Cluster, draining: Draining) -> None:
        self._cluster = cluster
        self._draining = draining
        self._claims = GroupClaims()

    async def claim(self, group: str, topic: str, claim: Claim, wait_ms: int) -> Verdict:
        """Return whether a consumer must wait, once that is news to it or after `wait_ms`. Raises Refused."""
        check_range(wait_ms, 0, WAIT_MS_MAX, "wait_ms")
        self._draining.check()
        self._cluster.require_leader(self._cluster.metadata)
        news = asyncio.Event()
        call = self._claims.open(group, topic, claim, self._now_ms, news.set)
        try:
            has_timed_out = False
            if wait_s := min(wait_ms, call.patience_ms(self._now_ms)) / 1_000:
                with Tasks() as tasks:
                    has_timed_out = await tasks.until_first(self._draining, tasks.start(news.wait()), timeout_s=wait_s)
                self._cluster.require_leader(self._cluster.metadata)
            return call.answer(self._now_ms, has_timed_out=has_timed_out)
        finally:
            call.close(self._now_ms)

    @property
    def _now_ms(self) -> int:
        """The shard's time, because ranks must be comparable between its leaders."""
        return self._cluster.metadata.clock_ms

    def leadership_changed(self) -> None:
        """If this node no longer leads the metadata shard, forget everything, and send the calls to the new leader."""
        if not self._cluster.metadata.is_leader:
            self._claims.clear()

    def conflicts(self) -> list[DatabaseConflict]:
        """Return one problem of each group and topic that has any. Only the metadata leader knows them."""
        return self._claims.conflicts(self._now_ms)
