"""Enforces retention: each shard's leader scans its queues and proposes TrimQueue for expired messages.

The state machine decides what a command removes. This module only decides when to propose one, and its size. Messages
that a group has not finished are kept regardless of their age, and are counted as held.

On a topic without groups, the default retention also keeps a transaction's message until somebody has read it: the
sender's work has committed, and the receiver may not have started yet.
"""

import time
from collections.abc import Callable

import structlog

from tallymq.proto.broker_logic.topics import has_default_retention
from tallymq.service.core.alarm import Alarm
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.host import Shard
from tallymq.service.core.queries.watching import poll_until
from tallymq.service.core.read_marks import QueueId
from tallymq.service.core.shares.time_slices import SLICE_S, TimeSlices
from tallymq.txn.model.answers import QueueInfo
from tallymq.txn.model.commands import TrimQueue
from tallymq.txn.model.outcomes import QueueTrimmed
from tallymq.txn.model.types import View
from tallymq.txn.queries import lookup
from tallymq.txn.queries.apply_cost import APPLY_COST_MAX
from tallymq.txn.queries.retention import first_unread

PAGE = 100
"""Queues read per lookup."""
PAUSE_FACTOR, PAUSE_MS_MAX = 20, 60_000
"""The pause is this multiple of a scan's duration, up to the maximum; ten thousand topics take a second to scan. Time
spent waiting is not counted, because a busier node has more to trim."""

_FIRST = ("", 0)


log = structlog.get_logger("tallymq.service.controllers.retention")


class ShardRetention:
    """Enforces retention on one shard while this node leads it."""

    def __init__(self, cluster: Cluster, shard: Shard, interval_ms: int, batches_max: int) -> None:
        self._cluster = cluster
        self._shard = shard
        self._interval_ms = interval_ms
        self._batches_max = min(batches_max, APPLY_COST_MAX)
        self.alarm = Alarm(lambda: shard.clock_ms, self._scan, log.bind(work="retention", shard=shard.number))
        self.trimmed_batches = 0
        # When the last scan began that trimmed every queue.
        self._whole_scan_s = 0.0
        # The current scan's position, duration and held messages so far, and the last scan's held messages.
        self._after = _FIRST
        self._took_s = 0.0
        self._held_so_far = 0
        self._held: int | None = None
        # The topics that keep a message because nobody has read it: of the last scan, and of this one.
        self._unreceived = set[str]()
        self._unreceived_so_far = set[str]()
        # When the oldest message became visible, by topic id, queue and offset: of the last scan, and of this one.
        self._oldest_ms: dict[tuple[int, int, int], int] = {}
        self._oldest_ms_so_far: dict[tuple[int, int, int], int] = {}

    @property
    def held(self) -> int | None:
        """Expired messages that are kept for a reader, as of the last scan; None if this node has not scanned."""
        return self._held if self._shard.is_leader else None

    @property
    def unreceived(self) -> set[str]:
        """The topics without readers that keep a committed message beyond their retention, as of the last scan."""
        return self._unreceived if self._shard.is_leader else set()

    async def scan_after(self, time_s: float, wait_s: float) -> bool:
        """Have all queues trimmed after a monotonic time. Return whether that is done within `wait_s`."""
        if self._whole_scan_s <= time_s:
            self.alarm.ring()
        return await poll_until(lambda: self._whole_scan_s > time_s, wait_s)

    async def _scan(self) -> None:
        """Scan all queues. After an error the next scan resumes after the failed queue, so that none is starved."""
        slices = TimeSlices(SLICE_S)
        began_s = time.monotonic()
        is_whole = self._after == _FIRST
        while self._shard.is_leader and (page := self._timed(lambda view: lookup.queues(view, *self._after, PAGE))):
            for info in page:
                self._after = info.topic, info.queue
                if self._is_due(info):
                    self._held_so_far += await self._trim(info)
                await slices.pause()
        if is_whole and self._shard.is_leader:
            self._whole_scan_s = began_s
        self._oldest_ms, self._oldest_ms_so_far = self._oldest_ms_so_far, {}
        self._unreceived = self._unreceived_so_far
        self._unreceived_so_far = set()
        self._cluster.read_marks.forget_deleted(self._cluster.find_topic)
        self._held = self._held_so_far if self._shard.is_leader else None
        pause_ms = min(int(PAUSE_FACTOR * self._took_s * 1_000), PAUSE_MS_MAX)
        self._held_so_far, self._took_s, self._after = 0, 0.0, _FIRST
        self.alarm.set_due(self._shard.clock_ms + max(self._interval_ms, pause_ms))

    def _is_due(self, info: QueueInfo) -> bool:
        """Return whether a queue is too large or has a message that is too old. Its oldest message is read once."""
        if info.dropping or info.first_offset == info.next_offset:
            return False
        if 0 < info.retention_bytes < info.record_bytes:
            return True
        oldest = info.topic_id, info.queue, info.first_offset
        oldest_ms = self._oldest_ms.get(oldest) or self._timed(lambda view: lookup.visible_ms(view, *oldest)) or 0
        self._oldest_ms_so_far[oldest] = oldest_ms
        return 0 < info.retention_ms <= self._shard.clock_ms - oldest_ms

    def _timed[Answer](self, read: Callable[[View], Answer]) -> Answer:
        """Read the shard's state and add the time taken to the scan's duration."""
        began_s = time.monotonic()
        answer = read(self._shard.view)
        self._took_s += time.monotonic() - began_s
        return answer

    async def _trim(self, info: QueueInfo) -> int:
        """Trim one queue as far as allowed, and return how many expired messages it keeps."""
        topic, queue, first_offset = info.topic, info.queue, info.first_offset
        while True:
            until = self._timed(
                lambda view: lookup.trim_until(view, topic, queue, self._shard.clock.recorded_ms, self._batches_max)
            )
            allowed = self._spare_unread(info, first_offset, until)
            if allowed <= first_offset or self._timed(lambda view: lookup.is_held(view, topic, queue)):
                return max(until - first_offset, 0)
            command = TrimQueue(topic, info.topic_id, queue, allowed, self._batches_max)
            result = await self._cluster.require(self._shard, command)
            if not isinstance(result, QueueTrimmed):
                return 0
            self.trimmed_batches += result.removed
            first_offset = result.first_offset
            if result.removed < self._batches_max:
                return max(until - first_offset, 0)

    def _spare_unread(self, info: QueueInfo, first_offset: int, until: int) -> int:
        """Return how far a queue may be trimmed, if its retention alone would trim it up to `until`."""
        if not has_default_retention(info) or info.retention_bytes:
            return until
        marks = self._cluster.read_marks
        queue = QueueId(info.topic, info.topic_id, info.queue)
        allowed = self._timed(lambda view: first_unread(view, info, first_offset, until, marks.read(queue)))
        # A broadcast reader that stays will release the message, for example after a change of the leader.
        if allowed < until and not marks.has_reader(queue):
            self._unreceived_so_far.add(info.topic)
        return allowed
