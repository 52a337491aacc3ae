"""Reset a consumer group, and find messages by key and time."""

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress

import structlog
from msgspec.structs import asdict, replace

from tallymq.proto.broker_logic.reapplying import needs_check, overtaken
from tallymq.proto.broker_logic.reset_checks import Check, Page, PageRequest, TooLarge, check_inboxes
from tallymq.proto.broker_logic.resets import (
    ResetRequest,
    ResetResult,
    as_pending,
    as_planned,
    begin_command,
    bounded,
    check_added_queues,
    check_reset,
    queues_to_reset,
    reapplies_before_split,
    with_epoch_ends,
    with_overtaken,
)
from tallymq.proto.broker_logic.search import Found, Search, check_search, scan
from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.admin.groups.handlers import find_group
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.errors import Error, Refused
from tallymq.service.core.host import Shard
from tallymq.service.core.overtaking import check_deadline_s
from tallymq.service.core.queries.replica_queries import check_ranges, reset_check_page, reset_plans
from tallymq.service.core.queries.watching import wait_until
from tallymq.service.core.shares.pools import Pools
from tallymq.service.core.survey import ask_each
from tallymq.service.core.upgrade import is_supported, require_support, require_version
from tallymq.txn.model.answers import QueuePlan, TopicInfo
from tallymq.txn.model.state import PendingReset
from tallymq.txn.model.types import REDELIVERY_CHECKS_VERSION, Reset
from tallymq.txn.model.versions import machine_version
from tallymq.txn.queries import resets

SCANS_MAX = 2
"""Concurrent scans on a node; others wait. Each holds a batch and its results in memory."""
INBOX_CHECK_S_MAX = 300
"""The most that a reset reads for `check_inboxes`, if its call has twice as long."""

log = structlog.get_logger("tallymq.service.core.admin.replay")


class ReplayAdmin:
    """Replay use cases."""

    def __init__(self, cluster: Cluster, pools: Pools) -> None:
        self._cluster = cluster
        self._scans = pools.get("searches", SCANS_MAX, "searches")

    async def reset_group(self, principal: Principal, request: ResetRequest) -> ResetResult:
        """Plan a reset and, unless it is a dry run, log it and wait until every shard has carried it out.

        Planning needs the leaders of all queues concerned. After TIMED_OUT the logged reset still completes.
        """
        group, metadata = request.group, self._cluster.metadata
        check_reset(request, metadata.clock_ms)
        await self._cluster.catch_up(metadata)
        await find_group(self._cluster, group)
        if not request.dry_run and (earlier := self._logged(group, request.request_id)):
            await self._until_finished(group, earlier)
            return ResetResult(earlier, await self._plans_if_left_out(request))
        topic = self._cluster.topic(request.topic)
        plans = as_planned(request, await self._plan(request, topic, request.target))
        if reapplies_before_split(request, plans):
            of_all_queues = await self._plan(ResetRequest(group, topic.name), topic, request.target)
            check_added_queues(topic, plans[0].queue, of_all_queues)
        is_upgraded = is_supported(self._cluster, metadata, REDELIVERY_CHECKS_VERSION)
        plans = with_epoch_ends(plans, can_spare_unread=is_upgraded)
        if request.bound:
            require_support(self._cluster, metadata, REDELIVERY_CHECKS_VERSION)
            plans = bounded(plans, await self._plan(request, topic, request.bound))
        command = begin_command(request, topic, plans, principal.name)
        is_checked = needs_check(topic, planned := as_pending(command))
        if is_checked:
            await self._refuse_overtaken(topic, planned)
        if is_upgraded:
            await self._run_check(principal, topic, check_inboxes(request, topic, plans))
        if request.dry_run:
            return ResetResult(command.reset, plans)
        await require_version(self._cluster, metadata, machine_version([command]))
        await self._cluster.require(metadata, command)
        reset = self._logged(group, command.reset.request_id)
        if reset is None:
            raise Refused(Error.UNKNOWN_GROUP, group)
        log.info("group reset", group=group, **asdict(reset))
        await self._until_finished(group, reset)
        if is_checked:
            # A key may have got a message between the check and the last page.
            with suppress(Refused):
                plans = with_overtaken(plans, await self._plan(request, topic, request.target))
        return ResetResult(reset, plans)

    async def find_messages(self, principal: Principal, search: Search) -> Found:
        """Scan a part of a queue, in time slices. This node must lead the queue's shard."""
        check_search(search)
        shard = self._cluster.shard_of_queue(self._cluster.topic(search.topic), search.queue)
        await self._cluster.catch_up(shard)
        found = Found()
        async with self._scans.queue(principal.name):
            for _ in scan(lambda: shard.view, shard.read, search, found):
                await self._cluster.query_slice.pause()
        return found

    async def _plan(self, request: ResetRequest, topic: TopicInfo, target: tuple[int, int]) -> list[QueuePlan]:
        """Ask each shard's leader: with a stale replica, `latest` would not skip everything."""
        by_shard = defaultdict[int, list[int]](list)
        for queue in (queues := queues_to_reset(request, topic)):
            by_shard[topic.queue_shards[queue]].append(queue)

        async def plan(shard: Shard) -> list[QueuePlan]:
            arguments = (request.group, topic, by_shard[shard.number], *target)
            return await self._cluster.query_leader(reset_plans, shard, *arguments)

        answers = await self._ask_leaders(by_shard, plan)
        plans = sorted((each for answer in answers for each in answer), key=lambda each: each.queue)
        if len(plans) < len(queues):
            raise Refused(Error.TOPIC_NOT_READY, topic.name)
        return plans

    async def _plans_if_left_out(self, request: ResetRequest) -> list[QueuePlan]:
        """Plan a finished range again if it has left messages out. A retry must not pass for a complete success."""
        if request.bound and not request.include_overtaken:
            # The reset has happened, so an error here would mislead the caller.
            with suppress(Refused):
                topic = self._cluster.topic(request.topic)
                afterwards = await self._plan(request, topic, request.target)
                plans = with_overtaken(bounded(afterwards, await self._plan(request, topic, request.bound)), afterwards)
                if any(each.overtaken for each in plans):
                    return plans
        return []

    async def _refuse_overtaken(self, topic: TopicInfo, planned: PendingReset) -> None:
        async def objection_of(shard: Shard) -> str:
            # A key's queues are all on one shard.
            targets = tuple(each for each in planned.targets if topic.queue_shards[each.queue] == shard.number)
            return await self._cluster.query_leader(check_ranges, shard, topic, replace(planned, targets=targets))

        shards = {topic.queue_shards[each.queue] for each in planned.targets}
        if objection := max(await self._ask_leaders(shards, objection_of)):
            raise overtaken(objection)

    async def _run_check(self, principal: Principal, topic: TopicInfo, check: Check) -> None:
        until_s = check_deadline_s(INBOX_CHECK_S_MAX)
        with suppress(StopIteration):
            wanted = next(check)
            async with self._scans.queue(principal.name):
                while asyncio.get_running_loop().time() < until_s:
                    wanted = check.send(await self._read_page(topic, wanted))
            check.throw(TooLarge("the check has half of the call's time, so a longer --timeout may be enough"))

    async def _read_page(self, topic: TopicInfo, wanted: PageRequest) -> Page:
        async def read(shard: Shard) -> Page:
            return await self._cluster.query_leader(reset_check_page, shard, topic.topic_id, wanted)

        (page,) = await self._ask_leaders([topic.queue_shards[wanted.queue]], read)
        return page

    async def _ask_leaders[Answer](
        self, shards: Iterable[int], ask: Callable[[Shard], Awaitable[Answer]]
    ) -> list[Answer]:
        answers, errors = await ask_each(ask, [self._cluster.shards[number] for number in shards])
        if errors:
            # Without the leader's address: the caller must retry here.
            raise Refused(errors[min(errors)].name, errors[min(errors)].detail)
        return list(answers.values())

    def _logged(self, group: str, request_id: str) -> Reset | None:
        logged = resets.logged(self._cluster.metadata.view, group)
        return next((reset for reset, _ in logged if reset.request_id == request_id), None)

    async def _until_finished(self, group: str, reset: Reset) -> None:
        await wait_until(lambda: (reset, False) not in resets.logged(self._cluster.metadata.view, group))
