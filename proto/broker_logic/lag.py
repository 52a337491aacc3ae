"""A group's lag on a topic, and the estimate of its time to drain. The server and `memory://` share both."""

from collections.abc import Iterable
from dataclasses import dataclass, replace
from typing import NamedTuple

from tallymq.proto import admin_pb2 as pb
from tallymq.proto.lag import unfinished
from tallymq.txn.model.answers import GroupQueueInfo, QueueInfo

SPAN_MS_MIN = 1_000
"""Samples that are closer together say nothing about a trend."""
WINDOW_MS = 15_000
"""A lag is compared with a sample that is one to two windows old, if it is sampled that often."""
SAMPLE_AGE_MS_MAX = 300_000
HISTORIES_MAX = 10_000
DRAIN_MS_MAX = 100 * 365 * 86_400_000


@dataclass(frozen=True, order=True)
class GroupLag:
    """The age of a group's oldest unfinished message on a topic, and the number and size of all unfinished ones.

    `drain_ms` is None if the lag is `not_draining`, or its trend is not known. `overdue_ms` is like `age_ms`, but
    leaves out planned waits. Only the periodic scan sets it and `paused`.
    """

    age_ms: int
    messages: int
    group: str
    topic: str
    record_bytes: int = 0
    drain_ms: int | None = None
    not_draining: bool = False
    overdue_ms: int | None = None
    paused: bool = False

    def plus(self, queue: QueueInfo, messages: int, age_ms: int) -> GroupLag:
        """Add the lag on a queue. Its size is estimated from the queue's average, which needs no read."""
        size = queue.record_bytes * messages // max(queue.next_offset - queue.first_offset, messages, 1)
        return GroupLag(
            max(self.age_ms, age_ms), self.messages + messages, self.group, self.topic, self.record_bytes + size
        )

    def waiting(self, wait_ms: int) -> GroupLag:
        """Return this lag with a time to drain that does not end before its retries are due."""
        return replace(self, drain_ms=min(max(self.drain_ms, wait_ms), DRAIN_MS_MAX)) if self.drain_ms else self


def unfinished_on(queue: QueueInfo, position: GroupQueueInfo | None) -> int:
    """Return how many of a queue's messages a group has not finished. Without a position, those are all."""
    if position is None:
        return queue.next_offset - queue.first_offset
    return unfinished(
        ack_offset=max(position.floor_offset, queue.first_offset),
        next_offset=position.next_offset,
        end_offset=queue.next_offset,
        in_flight=position.leased + position.waiting + position.behind,
    )


class _Sample(NamedTuple):
    time_ms: int
    messages: int


class DrainEstimator:
    """Extrapolates how fast each lag has shrunk, which is the consumers' rate less the producers'."""

    def __init__(self) -> None:
        self._histories: dict[tuple[str, str], tuple[_Sample, _Sample]] = {}

    def estimate(self, lag: GroupLag, now_ms: int) -> GroupLag:
        """Record a lag, and return it with its trend."""
        key, now = (lag.group, lag.topic), _Sample(now_ms, lag.messages)
        known = self._histories.pop(key, None)
        if not lag.messages:
            return replace(lag, drain_ms=0)
        older, newer = known if known and 0 <= now_ms - known[1].time_ms <= SAMPLE_AGE_MS_MAX else (now, now)
        if now_ms - newer.time_ms >= WINDOW_MS:
            older, newer = newer, now
        if len(self._histories) >= HISTORIES_MAX:
            del self._histories[next(iter(self._histories))]
        self._histories[key] = older, newer
        span_ms, drained = now_ms - older.time_ms, older.messages - lag.messages
        if span_ms < SPAN_MS_MIN:
            return lag
        if drained <= 0:
            return replace(lag, not_draining=True)
        return replace(lag, drain_ms=min(max(1, lag.messages * span_ms // drained), DRAIN_MS_MAX))


def lag_messages(lags: Iterable[GroupLag]) -> list[pb.GroupLag]:
    """Encode lags."""
    return [pb.GroupLag(**vars(lag)) for lag in lags]
