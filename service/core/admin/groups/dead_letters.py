"""Browse, redrive and discard selected dead letters. Each call needs the leader of its place's queue."""

from __future__ import annotations

from tallymq.proto.broker_logic.dead_letters import Handled, Listed, Page, Selection, check_selection
from tallymq.service.core.access import Principal
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.errors import Error, Refused
from tallymq.service.core.host import Shard
from tallymq.service.core.replica_queries import group_record
from tallymq.service.core.survey import ask_each
from tallymq.service.core.upgrade import require_version
from tallymq.txn.model.outcomes import DeadLettersRemoved
from tallymq.txn.queries import lookup


class DeadLetterAdmin:
    """Dead letter use cases."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster

    async def list_with_records(self, principal: Principal, selection: Selection) -> Listed:
        """Return a page of dead letters with their records."""
        shard, page = await self._select(selection, for_redrive=False)
        await self._read_records(shard, page)
        return page.listed()

    async def remove(self, principal: Principal, selection: Selection, *, redrive: bool, dry_run: bool) -> Handled:
        """Redrive a page of dead letters atomically, or else delete it."""
        shard, page = await self._select(selection, for_redrive=redrive)
        time_ms = shard.clock_ms
        if dry_run or not page.letters:
            return page.handled(len(page.letters), time_ms)
        if redrive and self._cluster.topic(selection.topic).ordered_by_key:
            # Dead letters are stored without their key hashes.
            await self._read_records(shard, page)
        await require_version(self._cluster, shard)
        result = await self._cluster.require(shard, page.redrive_command() if redrive else page.discard_command())
        assert isinstance(result, DeadLettersRemoved)
        return page.handled(result.count, time_ms)

    async def _select(self, selection: Selection, *, for_redrive: bool) -> tuple[Shard, Page]:
        place = check_selection(selection)
        await self._cluster.wait_for_topic(selection.topic)
        topic = self._cluster.topic(selection.topic)
        shard = self._cluster.shard_of_queue(topic, place.queue)
        await self._cluster.catch_up(shard)
        await self._require_group(shard, selection.group)
        await self._cluster.query_slice.pause()
        return shard, Page(shard.view, topic, selection, place, for_redrive=for_redrive)

    async def _read_records(self, shard: Shard, page: Page) -> None:
        for _ in page.read_records(shard.read):
            await self._cluster.query_slice.pause()

    async def _require_group(self, shard: Shard, name: str) -> None:
        """Raise Refused UNKNOWN_GROUP if no shard knows the group. A new one may be on only one so far."""
        cluster = self._cluster
        if lookup.group(shard.view, name) is None and lookup.group(cluster.metadata.view, name) is None:
            shards = [*cluster.shards.values()]
            answers, errors = await ask_each(lambda each: cluster.query_leader(group_record, each, name), shards)
            if not any(record is not None and record.info is not None for record in answers.values()):
                raise errors[min(errors)] if errors else Refused(Error.UNKNOWN_GROUP, name)
