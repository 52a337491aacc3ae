"""Measures consumer lag on the metadata leader, by querying all shards.

Summing a topic's queues on one node reports each group once and includes queues that a group never started. Groups are
ranked by the age of their oldest unfinished message, because a count cannot tell a busy group from a stuck one.
"""

from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from heapq import heappush, heappushpop

import structlog

from tallymq.proto.broker_logic.lag import DrainEstimator, GroupLag, unfinished_on
from tallymq.service.core.admin.groups.overdue import OverdueGroup, OverdueScan
from tallymq.service.core.admin.groups.rate_limits import RateLimits
from tallymq.service.core.admin.groups.unprotected import UnprotectedGroup, UnprotectedScan
from tallymq.service.core.alarm import Alarm
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.errors import Refused
from tallymq.service.core.host import Shard
from tallymq.service.core.queries.replica_queries import (
    group_lags,
    group_wait_ms,
    group_watermarks,
    shards_of,
    topic_queues,
)
from tallymq.service.core.survey import ask_each
from tallymq.service.observability.logs import LogThrottle
from tallymq.txn.consumption.group_options import is_paused
from tallymq.txn.model.answers import GroupQueueInfo, QueueInfo, TopicInfo
from tallymq.txn.queries import lookup

INTERVAL_MS = 15_000
"""Minimum pause between scans. A metrics scrape reads the last result and starts no scan."""
INTERVAL_MS_MAX = 120_000
TAKEOVER_MS = 1_000
"""The delay of a scan after a change of leader, so that one covers all shards of a failover."""
PAUSE_FACTOR = 50
"""The pause is this multiple of a scan's duration, up to `INTERVAL_MS_MAX`, so that scanning stays a small load."""
SHOWN_MAX = 100
"""Pairs of group and topic that are reported. If there are more, those with the oldest lag are kept."""
PAGE = 100
GROUPS_AT_ONCE = 256
"""Groups read on one queue per event-loop iteration. A topic may have a group for every process that reads it."""

log = structlog.get_logger("tallymq.service.core.admin.group_lags")


class GroupLags:
    """Scans periodically while this node leads the metadata shard."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self.alarm = Alarm(lambda: cluster.metadata.clock_ms, self.refresh, log)
        self._shown: list[GroupLag] = []
        self._overdue: list[OverdueGroup] = []
        self._unprotected: list[UnprotectedGroup] = []
        self._warnings = LogThrottle()
        self._drain = DrainEstimator()
        self._skipped = 0
        self._rate_limits = RateLimits()
        self._scanned_term = 0
        self._is_complete = False
        self.scanned_ms = 0
        """When the last scan began, by the metadata shard's clock."""

    @property
    def is_known(self) -> bool:
        """Whether a group that is not in `shown` has no lag: the last scan was in this term, and missed no queue."""
        return self._is_current and self._is_complete

    @property
    def _is_current(self) -> bool:
        metadata = self._cluster.metadata
        return metadata.is_leader and metadata.term == self._scanned_term

    @property
    def shown(self) -> list[GroupLag]:
        """The result of the last scan, oldest lag first; empty unless this node leads the metadata shard."""
        return self._shown if self._is_current else []

    @property
    def overdue(self) -> list[OverdueGroup]:
        """The most overdue groups of the last scan, and those in `shown`, if this node leads the metadata shard."""
        return self._overdue if self._is_current else []

    @property
    def unprotected(self) -> list[UnprotectedGroup]:
        """The groups without a position in the last scan, if this node leads the metadata shard."""
        return self._unprotected if self._is_current else []

    def leader_changed(self, _shard: int) -> None:
        """Scan soon if this node has taken over the metadata shard, or a shard that was missed may be back."""
        if self._cluster.metadata.is_leader and not self.is_known:
            self.alarm.set_due(self._cluster.metadata.clock_ms + TAKEOVER_MS)

    async def refresh(self) -> None:
        """Scan all topics, in time slices."""
        shown: list[GroupLag] = []
        after = ""
        metadata = self._cluster.metadata
        began_ms = metadata.clock_ms
        term = metadata.term if metadata.is_leader else 0
        skipped = self._skipped
        unprotected = UnprotectedScan(self._cluster)
        await unprotected.read_groups()
        overdue = OverdueScan(self._cluster, self._overdue, elapsed_ms=began_ms - self.scanned_ms)
        while metadata.is_leader and (page := lookup.topics(metadata.view, after, PAGE)):
            for topic in page:
                for lag in await self._lags_of(topic, overdue):
                    unprotected.note_position(lag.group, lag.topic)
                    if lag.messages:
                        judged = self._judged(lag, overdue)
                        (heappush if len(shown) < SHOWN_MAX else heappushpop)(shown, judged)
            after = page[-1].name
        self._scanned_term = term
        self._is_complete = self._skipped == skipped
        self._unprotected = unprotected.first(SHOWN_MAX) if self._is_complete else []
        self._overdue = overdue.result(shown)
        self._rate_limits.end_scan(elapsed_ms=began_ms - self.scanned_ms)
        self._shown, self.scanned_ms = sorted(shown, reverse=True), began_ms
        now_ms = metadata.clock_ms
        pause_ms = min(max(INTERVAL_MS, PAUSE_FACTOR * (now_ms - began_ms)), INTERVAL_MS_MAX)
        self.alarm.set_due(now_ms + pause_ms)

    def _judged(self, lag: GroupLag, overdue: OverdueScan) -> GroupLag:
        """Add how much of a lag is not planned."""
        group = lookup.group(self._cluster.metadata.view, lag.group)
        lag = replace(lag, paused=group is not None and is_paused(group, lag.topic))
        is_throttled = group is not None and self._rate_limits.is_reached(group, lag.topic)
        return replace(lag, overdue_ms=overdue.finish(lag, is_throttled=is_throttled))

    async def _note_progress(self, lags: Iterable[GroupLag], queues: Iterable[QueueInfo]) -> None:
        """Tell `RateLimits` how far the groups of a topic have come."""
        stored = sum(queue.next_offset for queue in queues)
        for lag in lags:
            if group := lookup.group(self._cluster.metadata.view, lag.group):
                self._rate_limits.note(group, lag.topic, finished=stored - lag.messages)
            await self._cluster.query_slice.pause()

    async def _lags_of(self, topic: TopicInfo, overdue: OverdueScan) -> list[GroupLag]:
        """Return the lag of each group of a topic, ignoring queues whose shard cannot be queried."""
        skipped = self._skipped
        watermarks_of: dict[int, dict[str, int]] = {}
        for queue, number in enumerate(topic.queue_shards):
            with self._skip_on_error(topic, queue):
                shard = self._cluster.shards[number]
                watermarks_of[queue] = await self._cluster.query(group_watermarks, shard, topic.name, queue)
            await self._cluster.query_slice.pause()
        lags = {group: GroupLag(0, 0, group, topic.name) for each in watermarks_of.values() for group in each}
        infos = await self._queues_of(topic) if lags else {}
        for queue in sorted(watermarks_of.keys() & infos.keys()):
            shard = self._cluster.shards[topic.queue_shards[queue]]
            clock_ms = shard.clock_ms
            # A group that consumes any queue of the topic also lags on the queues that it never started.
            watermarks = [(group, watermarks_of[queue].get(group, 0)) for group in lags]
            behind = [(group, offset) for group, offset in watermarks if offset < infos[queue].next_offset]
            for first in range(0, len(behind), GROUPS_AT_ONCE):
                some = dict(behind[first : first + GROUPS_AT_ONCE])
                await self._cluster.query_slice.pause()
                with self._skip_on_error(topic, queue):
                    found = await self._cluster.query(group_lags, shard, topic, queue, some)
                    for group, lag in found.items():
                        lags[group] = lags[group].plus(infos[queue], lag.messages, clock_ms - lag.visible_ms)
                    await overdue.read_queue(shard, topic, queue, found)
        await self._note_progress(lags.values(), infos.values())
        return await self._with_trends(lags.values(), is_complete=self._skipped == skipped)

    async def _queues_of(self, topic: TopicInfo) -> dict[int, QueueInfo]:
        found: dict[int, QueueInfo] = {}
        for shard in shards_of(self._cluster, topic):
            with self._skip_on_error(topic, topic.queue_shards.index(shard.number)):
                found |= {info.queue: info for info in await self._cluster.query(topic_queues, shard, topic)}
        return found

    async def measure(
        self, group: str, positions: Sequence[tuple[QueueInfo, GroupQueueInfo]], *, is_complete: bool
    ) -> list[GroupLag]:
        """Return a group's present lag on each topic, given its positions. It costs one query per lagging queue."""
        cluster = self._cluster
        lags = {name: GroupLag(0, 0, group, name) for name in sorted({info.topic for info, _ in positions})}
        skipped = self._skipped
        for info, position in positions:
            topic, messages = cluster.find_topic(info.topic), unfinished_on(info, position)
            if messages <= 0 or topic is None or topic.topic_id != info.topic_id:
                continue
            with self._skip_on_error(topic, info.queue):
                shard, watermarks = cluster.shard_of_queue(topic, info.queue), {group: position.floor_offset}
                for lag in (await cluster.query_time_sliced(group_lags, shard, topic, info.queue, watermarks)).values():
                    lags[info.topic] = lags[info.topic].plus(info, messages, shard.clock_ms - lag.visible_ms)
        return await self._with_trends(lags.values(), is_complete=is_complete and self._skipped == skipped)

    async def _with_trends(self, lags: Iterable[GroupLag], *, is_complete: bool) -> list[GroupLag]:
        """Add the time to drain, unless queues were left out, which would look like progress."""
        now_ms = self._cluster.metadata.clock_ms
        if not is_complete:
            return [*lags]
        return [await self._after_waits(self._drain.estimate(lag, now_ms)) for lag in lags]

    async def _after_waits(self, lag: GroupLag) -> GroupLag:
        """Correct the time to drain of a shrinking lag: no consumer can finish a retry before it is due."""
        topic = self._cluster.find_topic(lag.topic)
        if not lag.drain_ms or topic is None:
            return lag

        async def wait_ms_on(shard: Shard) -> int:
            return await self._cluster.query(group_wait_ms, shard, topic, lag.group)

        # A shard that does not answer leaves the estimate as it is.
        waits, _ = await ask_each(wait_ms_on, shards_of(self._cluster, topic))
        return lag.waiting(max(waits.values(), default=0))

    @contextmanager
    def _skip_on_error(self, topic: TopicInfo, queue: int) -> Iterator[None]:
        """Skip a queue whose shard cannot be queried, and warn that the reported lag is too low."""
        try:
            yield
        except Refused as refused:
            self._skipped += 1
            if times := self._warnings.count(1, self._cluster.metadata.clock_ms):
                log.warning("group lags are incomplete", topic=topic.name, queue=queue, why=str(refused), times=times)
