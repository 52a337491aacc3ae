"""A leader's side of broadcast reads. Nothing is proposed or stored."""

import asyncio

from tallymq.proto.broker_logic.broadcast import (
    ReadOptions,
    ShardPage,
    ShardReader,
    check_read,
    find_queue,
    start_offsets,
)
from tallymq.proto.broker_logic.filters import matcher_of
from tallymq.proto.broker_logic.validation import WAIT_MS_MAX, check_range
from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.consume.watches import Watches
from tallymq.service.core.host import Shard
from tallymq.service.core.read_marks import QueueId

NO_GROUP = "*"
"""An invalid group name. A watch under this name is woken only by messages that are new for all groups."""


class QueueReads:
    """Reads queues of the shards that this node leads. `offsets` has the reader's next offset by queue."""

    def __init__(self, cluster: Cluster, watches: Watches) -> None:
        self._cluster = cluster
        self._watches = watches

    async def start_offsets(
        self, principal: Principal, options: ReadOptions, topic_id: int, shard: int, queues: list[int]
    ) -> list[int]:
        """Return where a read without a cursor starts on each queue, by a linearizable read. Raises Refused."""
        led = self._led(shard)
        await self._cluster.catch_up(led)
        return start_offsets(led.view, options, topic_id, queues)

    async def wait_for_offsets(
        self,
        principal: Principal,
        topic: str,
        topic_id: int,
        shard: int,
        offsets: dict[int, int],
        wait_ms: int,
        *,
        is_unfiltered: bool = False,
    ) -> bool:
        """Return whether any queue has a message at its offset or later, waiting up to `wait_ms`. Raises Refused.

        A reader that `is_unfiltered` is noted even if it finds nothing: a new leader has no other way to learn of it.
        """
        check_range(wait_ms, 0, WAIT_MS_MAX, "wait_ms")
        now_s = asyncio.get_running_loop().time
        until_s = now_s() + wait_ms / 1_000
        while True:
            view = self._led(shard).view
            ends = {queue: find_queue(view, topic, topic_id, queue).next_offset for queue in offsets}
            for queue, at in offsets.items():
                if is_unfiltered and at == ends[queue]:
                    self._cluster.read_marks.note(QueueId(topic, topic_id, queue), at, at)
            if any(ends[queue] > at for queue, at in offsets.items()):
                return True
            if (left_ms := int((until_s - now_s()) * 1_000)) <= 0:
                return False
            await self._watches.wait(NO_GROUP, topic, (shard,), left_ms)

    async def read_queues(
        self, principal: Principal, options: ReadOptions, topic_id: int, shard: int, offsets: dict[int, int]
    ) -> ShardPage:
        """Return the matching messages from `offsets` on, without waiting. Raises Refused."""
        check_read(options)
        led = self._led(shard)
        matcher = matcher_of(options.filter)
        reader = ShardReader(led.view, led.read, options, topic_id, matcher)
        for _ in reader.read(offsets):
            await self._cluster.query_slice.pause()
        if options.may_skip:
            return reader.page
        if matcher is not None:
            self._cluster.read_marks.note_filtered(topic_id, reader.page.deliveries)
            return reader.page
        for queue, stop in reader.page.offsets.items():
            # A cursor from before a restore may lie beyond the end.
            if stop <= find_queue(led.view, options.topic, topic_id, queue).next_offset:
                self._cluster.read_marks.note(QueueId(options.topic, topic_id, queue), offsets[queue], stop)
        return reader.page

    def _led(self, number: int) -> Shard:
        shard = self._cluster.shard_of_handle(number)
        if not shard.is_leader:
            raise self._cluster.not_leader(shard)
        return shard
