"""Remembers how far readers without a group have read the queues led here, so that retention may delete that far.

Nothing is replicated. A leader that has lost its marks only keeps messages for longer.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import NamedTuple

from tallymq.txn.model.answers import TopicInfo

STEADY_MS = 3_600_000
"""A queue that has had readers for so long counts as read up to their offset, wherever they began.

A broadcast consumer begins at the end and never returns for the messages before. Yet a short look at the end of a topic
must not release the messages that wait for a group.
"""
PAUSE_MS_MAX = 300_000
"""The longest time without a reader that still counts as steady. It is several times the longest poll."""


class QueueId(NamedTuple):
    """A queue, as distinct from that of a recreated topic."""

    topic: str
    topic_id: int
    queue: int


@dataclass
class _Mark:
    read: range
    """The lowest span of offsets that was read without a gap."""
    since_ms: int
    """When the readers returned after their last long pause."""
    last_ms: int


class ReadMarks:
    """One mark for each queue that has had a broadcast reader or a mirror."""

    def __init__(self, now_ms: Callable[[], int]) -> None:
        self._now_ms = now_ms
        self._marks: dict[QueueId, _Mark] = {}

    def note(self, queue: QueueId, start: int, stop: int) -> None:
        """Note that a reader has had the offsets from `start` up to `stop`, which are equal if it only waits."""
        now_ms = self._now_ms()
        mark = self._marks.setdefault(queue, _Mark(range(start, stop), now_ms, now_ms))
        if now_ms - mark.last_ms > PAUSE_MS_MAX:
            mark.since_ms = now_ms
        mark.last_ms = now_ms
        known = mark.read
        if now_ms - mark.since_ms >= STEADY_MS:
            mark.read = range(max(known.stop, stop))
        elif start <= known.stop and known.start <= stop:
            mark.read = range(min(known.start, start), max(known.stop, stop))
        elif start < stop and (stop < known.start or not known):
            mark.read = range(start, stop)

    def read(self, queue: QueueId) -> range:
        """Return the offsets that are known to have been read."""
        mark = self._marks.get(queue)
        return range(0) if mark is None else mark.read

    def has_reader(self, queue: QueueId) -> bool:
        """Return whether a queue has had a reader lately."""
        mark = self._marks.get(queue)
        return mark is not None and self._now_ms() - mark.last_ms <= PAUSE_MS_MAX

    def forget_deleted(self, find_topic: Callable[[str], TopicInfo | None]) -> None:
        """Drop the marks of topics that no longer exist."""
        for queue in list(self._marks):
            topic = find_topic(queue.topic)
            if topic is None or topic.topic_id != queue.topic_id:
                del self._marks[queue]
