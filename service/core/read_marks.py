"""Remembers how far readers without a group have read the queues led here, so that retention may delete that far.

Nothing is replicated. A leader that has lost its marks only keeps messages for longer.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import NamedTuple

from tallymq.proto.broker_logic.model import Delivered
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
    """When the readers without a filter returned after their last long pause."""
    last_ms: int | None
    """None if all readers have had a filter."""

    def add(self, start: int, stop: int) -> None:
        known = self.read
        if start <= known.stop and known.start <= stop:
            self.read = range(min(known.start, start), max(known.stop, stop))
        elif start < stop and (stop < known.start or not known):
            self.read = range(start, stop)


class ReadMarks:
    """One mark for each queue that has had a broadcast reader."""

    def __init__(self, now_ms: Callable[[], int]) -> None:
        self._now_ms = now_ms
        self._marks: dict[QueueId, _Mark] = {}

    def note(self, queue: QueueId, start: int, stop: int) -> None:
        """Note that a reader without a filter has had the offsets from `start` up to `stop`: none if it only waits."""
        now_ms = self._now_ms()
        mark = self._marks.setdefault(queue, _Mark(range(start, stop), now_ms, now_ms))
        if mark.last_ms is None or now_ms - mark.last_ms > PAUSE_MS_MAX:
            mark.since_ms = now_ms
        mark.last_ms = now_ms
        if now_ms - mark.since_ms >= STEADY_MS:
            mark.read = range(max(mark.read.stop, stop))
        else:
            mark.add(start, stop)

    def note_filtered(self, topic_id: int, deliveries: Iterable[Delivered]) -> None:
        """Note what a reader with a filter has got. It is never steady, because the rest is for other receivers."""
        for each in deliveries:
            mark = self._marks.setdefault(QueueId(each.topic, topic_id, each.queue), _Mark(range(0), 0, None))
            mark.add(each.first_offset, each.first_offset + each.count)

    def read(self, queue: QueueId) -> range:
        """Return the offsets that are known to have been read."""
        mark = self._marks.get(queue)
        return range(0) if mark is None else mark.read

    def has_reader(self, queue: QueueId) -> bool:
        """Return whether a queue has had a reader without a filter lately."""
        mark = self._marks.get(queue)
        return mark is not None and mark.last_ms is not None and self._now_ms() - mark.last_ms <= PAUSE_MS_MAX

    def forget_deleted(self, find_topic: Callable[[str], TopicInfo | None]) -> None:
        """Drop the marks of topics that no longer exist."""
        for queue in list(self._marks):
            topic = find_topic(queue.topic)
            if topic is None or topic.topic_id != queue.topic_id:
                del self._marks[queue]
