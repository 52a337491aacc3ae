"""Broadcast reads over all shards of a topic.

A read first asks every leader whether it has anything after the cursor, and then reads from those that do, one after
another until its limits are reached. Offsets are the same on every replica, so a cursor outlives any leader change.
"""

import asyncio

from msgspec.structs import replace

from tallymq.proto.broker_logic.broadcast import Page, Position, ReadOptions, check_read, position_of
from tallymq.proto.broker_logic.filters import matcher_of
from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.consume.queue_reads import QueueReads
from tallymq.service.core.errors import Error, Refused
from tallymq.service.core.forwarding.broker import ForwardingBroker
from tallymq.service.core.lifecycle import deadline
from tallymq.service.core.tasks import Tasks
from tallymq.txn.model.answers import TopicInfo

WATCH_S = 5.0
"""After this long without news a read asks again, and so learns of added queues and of a deleted topic."""
SLOW_S = 0.25
"""A read goes on without a leader that takes longer to say whether it has news."""
ANSWER_S = 2.0
"""How long a leader may take beyond the requested wait, retries included."""
RETRY_S = 0.2


class Broadcasts:
    """Serves broadcast reads on any node or gateway. It keeps no state between calls."""

    def __init__(self, forwarding: ForwardingBroker) -> None:
        self._forwarding = forwarding

    async def read(self, principal: Principal, options: ReadOptions) -> Page:
        """Return the messages after a cursor, waiting up to `wait_ms` for the first. Raises Refused.

        A shard without a leader is an error only if the read made no progress on the others.
        """
        check_read(options)
        forwarding, now_s = self._forwarding, asyncio.get_running_loop().time
        until_s = now_s() + options.wait_ms / 1_000
        if options.cursor:
            position = position_of(options.cursor, forwarding.cluster_name, options.topic)
        else:
            position = await self.start(principal, options)
        has_moved, wait_s = not options.cursor, 0.0
        while True:
            if position.epoch < (epoch := forwarding.directory.epoch()):
                position = position.carried_into(await self.start(principal, replace(options, start_at_ms=epoch)))
            topic = await self._topic(principal, options.topic, position)
            position = position.on(topic)
            before = list(position.offsets)
            round_ = _Round(forwarding, principal, options, topic, position)
            page = await round_.run(wait_s)
            has_moved |= position.offsets != before
            if page.deliveries or page.missed or now_s() >= until_s or forwarding.draining.begun.is_set():
                break
            if round_.error is not None:
                await asyncio.sleep(min(RETRY_S, until_s - now_s()))
            wait_s = 0.0 if page.more else max(min(WATCH_S, until_s - now_s()), 0.0)
        if round_.error is not None and not has_moved:
            raise round_.error
        page.cursor = position.cursor(forwarding.cluster_name, options.topic)
        return page

    async def start(self, principal: Principal, options: ReadOptions) -> Position:
        """Return where a read without a cursor starts. Raises Refused."""
        self._forwarding.directory.forget(options.topic)
        topic = await self._forwarding.topic(principal, options.topic)
        position = Position(topic.topic_id, [], epoch=self._forwarding.directory.epoch()).on(topic)

        async def find(shard: int, queues: list[int]) -> None:
            place = (options, topic.topic_id, shard, queues)
            offsets = await self._forwarding.call(QueueReads.start_offsets, principal, *place)
            for queue, offset in zip(queues, offsets, strict=True):
                position.offsets[queue] = offset

        with Tasks() as tasks:
            await asyncio.gather(*(tasks.start(find(shard, [*of])) for shard, of in position.by_shard(topic).items()))
        return position

    async def _topic(self, principal: Principal, name: str, position: Position) -> TopicInfo:
        topic = await self._forwarding.topic(principal, name)
        if position.is_newer_than(topic):
            self._forwarding.directory.forget(name)
            topic = await self._forwarding.topic(principal, name)
        if position.is_newer_than(topic):
            raise Refused(Error.METADATA_BEHIND, name)
        return topic


class _Round:
    """One pass over a topic's shards. It moves `position` past what it returns, and keeps a retryable `error`."""

    def __init__(
        self,
        forwarding: ForwardingBroker,
        principal: Principal,
        options: ReadOptions,
        topic: TopicInfo,
        position: Position,
    ) -> None:
        self.error: Refused | None = None
        self._forwarding = forwarding
        self._principal = principal
        self._options = replace(options, cursor="")
        self._topic = topic
        self._position = position
        self._offsets = position.by_shard(topic)
        self._page = Page()

    async def run(self, wait_s: float) -> Page:
        self._position.turn = (self._position.turn + 1) % len(self._topic.queue_shards)
        with Tasks() as tasks:
            asked = {shard: tasks.start(self._has_news(shard, wait_s)) for shard in self._offsets}
            pending = set(asked.values())
            while pending and not any(each.done() and each.result() for each in asked.values()):
                if await tasks.until_first(self._forwarding.draining, *pending):
                    return self._page
                pending = {each for each in pending if not each.done()}
            if pending and not wait_s:
                # Otherwise the shards of the nearest leader would starve the others.
                await asyncio.wait(pending, timeout=SLOW_S)
            ready = [shard for shard, each in asked.items() if each.done() and each.result()]
        # A shard that has not answered may have more, so it is asked again before a read reports that none remain.
        self._page.more = not all(each.done() for each in asked.values()) and not wait_s
        for shard in ready:
            await self._read(shard)
        return self._page

    async def _has_news(self, shard: int, wait_s: float) -> bool:
        place = (self._topic.name, self._topic.topic_id, shard, self._offsets[shard], int(wait_s * 1_000))
        is_unfiltered = matcher_of(self._options.filter) is None and not self._options.may_skip
        try:
            with deadline(wait_s + ANSWER_S):
                async with asyncio.timeout(wait_s + ANSWER_S):
                    return await self._forwarding.call(
                        QueueReads.wait_for_offsets, self._principal, *place, is_unfiltered=is_unfiltered
                    )
        except TimeoutError:
            self._failed(Refused(Error.NOT_LEADER, f"shard {shard}"))
        except Refused as refused:
            self._failed(refused)
        return False

    async def _read(self, shard: int) -> None:
        page, options = self._page, self._options
        records_left = options.records_max - sum([each.count for each in page.deliveries])
        bytes_left = options.record_bytes_max - sum([len(each.records) for each in page.deliveries])
        if records_left <= 0 or bytes_left <= 0:
            page.more = True
            return
        rest = replace(options, records_max=records_left, record_bytes_max=bytes_left)
        try:
            found = await self._forwarding.call(
                QueueReads.read_queues, self._principal, rest, self._topic.topic_id, shard, self._offsets[shard]
            )
        except Refused as refused:
            self._failed(refused)
            return
        if page.deliveries and sum([len(each.records) for each in found.deliveries]) > bytes_left:
            page.more = True
            return
        self._position.advance(found)
        page.deliveries += found.deliveries
        page.missed += found.missed
        page.more |= found.more

    def _failed(self, refused: Refused) -> None:
        if not refused.row.retryable:
            raise refused
        # The topic may have been deleted or recreated.
        self._forwarding.directory.forget(self._topic.name)
        self.error = refused
