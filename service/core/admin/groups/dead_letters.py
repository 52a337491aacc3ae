"""Browse, redrive and discard selected dead letters. Each call needs the leader of its place's queue."""

import asyncio
from collections.abc import Sequence
from itertools import compress

from tallymq.proto.broker_logic.dead_letters import Handled, Listed, Page, Selection, check_selection
from tallymq.proto.broker_logic.overtaking import Check
from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.errors import Error, Refused
from tallymq.service.core.host import Shard
from tallymq.service.core.overtaking import check_deadline_s, run_check
from tallymq.service.core.queries.replica_queries import group_record
from tallymq.service.core.queries.watching import catch_up_with_leader, has_follower
from tallymq.service.core.survey import ask_each
from tallymq.txn.model.answers import DeadLetterInfo, TopicInfo
from tallymq.txn.model.outcomes import DeadLettersRemoved
from tallymq.txn.queries import lookup


async def current_replicas(cluster: Cluster, shards: Sequence[Shard]) -> list[Shard]:
    """Bring the local followers among some shards up to date. Return those that are, and the shards led here."""
    followers = [each for each in shards if has_follower(cluster, each)]
    caught_up = await asyncio.gather(*(catch_up_with_leader(cluster, each) for each in followers))
    return [*compress(followers, caught_up), *(each for each in shards if each.is_leader)]


async def check_overtaken(
    cluster: Cluster,
    shards: Sequence[Shard],
    topic: TopicInfo,
    group: str,
    letters: Sequence[DeadLetterInfo],
    until_s: float,
) -> Check:
    """Check dead letters of one queue on current local replicas, in time slices, until the loop time `until_s`."""
    check = Check({each.number: each for each in shards}, topic, group, letters)
    await run_check(check.steps(), cluster.query_slice.pause, until_s)
    return check


class DeadLetterAdmin:
    """Dead letter use cases."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster

    async def list_with_records(self, principal: Principal, selection: Selection, *, unchecked: bool = False) -> Listed:
        """Return a page of dead letters with their records. Unless `unchecked`, tell which are overtaken."""
        shard, page = await self._select(selection, for_redrive=False)
        await self._read_records(shard, page)
        if not unchecked:
            await self._mark_overtaken(shard, page, selection)
        return page.listed()

    async def redrive_in_order(self, principal: Principal, selection: Selection, *, dry_run: bool) -> Handled:
        """Redrive a page of dead letters. On a key-ordered topic, leave those that may be overtaken.

        This is an operation of its own because a leader of the last release would ignore a new argument of `remove`.
        """
        check_selection(selection)
        await self._cluster.wait_for_topic(selection.topic)
        if self._cluster.topic(selection.topic).ordered_by_key:
            return await self.redrive_unless_overtaken(principal, selection, dry_run=dry_run)
        return await self.remove(principal, selection, redrive=True, dry_run=dry_run)

    async def remove(self, principal: Principal, selection: Selection, *, redrive: bool, dry_run: bool) -> Handled:
        """Redrive a page of dead letters atomically, or else delete it."""
        shard, page = await self._select(selection, for_redrive=redrive)
        is_ordered = self._cluster.topic(selection.topic).ordered_by_key
        time_ms = shard.clock_ms
        if redrive and not dry_run and is_ordered:
            # Dead letters are stored without their key hashes.
            await self._read_records(shard, page)
        if redrive:
            await self._mark_overtaken(shard, page, selection)
        if dry_run or not page.letters:
            return page.handled(len(page.letters), time_ms)
        result = await self._cluster.require(shard, page.redrive_command() if redrive else page.discard_command())
        assert isinstance(result, DeadLettersRemoved)
        return page.handled(result.count, time_ms)

    async def redrive_unless_overtaken(self, principal: Principal, selection: Selection, *, dry_run: bool) -> Handled:
        """Redrive those dead letters of a page that are known not to be overtaken."""
        shard, page = await self._select(selection, for_redrive=True)
        time_ms = shard.clock_ms
        await self._read_records(shard, page)
        page.leave_out_overtaken(await self._mark_overtaken(shard, page, selection))
        if dry_run or not page.letters:
            return page.handled(len(page.letters), time_ms)
        result = await self._cluster.require(shard, page.redrive_command())
        assert isinstance(result, DeadLettersRemoved)
        if result.count < len(page.letters):
            page.note_refused(shard.view)
        return page.handled(result.count, time_ms)

    async def _mark_overtaken(self, shard: Shard, page: Page, selection: Selection) -> Check:
        cluster, shards = self._cluster, [shard]
        topic = cluster.topic(selection.topic)
        if page.letters and not topic.ordered_by_key:
            # Without key order, a key can have messages on several shards.
            others = [cluster.shards[number] for number in sorted(set(topic.queue_shards) - {shard.number})]
            shards += await current_replicas(cluster, others)
        check = await check_overtaken(cluster, shards, topic, selection.group, page.letters, check_deadline_s())
        page.mark_overtaken(check)
        return check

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
