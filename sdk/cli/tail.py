"""Watching a topic: its last messages, then new ones, over all its queues."""

import heapq
import math
import threading
from collections.abc import Iterator
from itertools import islice
from typing import NamedTuple, cast

import click

from tallymq._base.formats import plain_text
from tallymq.admin import Queue
from tallymq.admin._extended import RECORDS_MAX
from tallymq.cli.command import Run
from tallymq.cli.exits import Exit
from tallymq.cli.failure import Failure
from tallymq.cli.printer import Item
from tallymq.cli.record import delivery_items, show_body

FOLLOW_PAUSE_S = 0.3
"""Polling interval; one small request covers all queues."""


class _Line(NamedTuple):
    """A message as it is printed. Lines sort in the order in which their messages became visible."""

    visible_time: str
    queue: int
    offset: int
    text: str


_UNSEEN = _Line("~", 0, 0, "")
"""Stands for the oldest line of a queue that has shown none yet. It sorts after every time."""


class Tail:
    """The position on each queue of a watched topic."""

    def __init__(self, run: Run, topic: str, queue: int | None) -> None:
        self.run = run
        self.topic = topic
        self.queue = queue
        self._first_count = 0
        """The number of queues at the start. Those that are added later are read from their beginning."""
        places = self._queues()
        self._first_offsets = {place.queue: place.first_offset for place in places}
        self.next_offsets = {place.queue: place.next_offset for place in places}

    def _queues(self) -> list[Queue]:
        found = self.run.reader.describe_topic(self.topic)
        count = len(found.topic.queue_shards)
        self._first_count = self._first_count or count
        if self.queue is not None and self.queue >= count:
            raise click.UsageError(f"{self.topic} has no queue {self.queue}; it has {count}, from 0.")
        return [place for place in found.queues if self.queue in (None, place.queue)]

    def show_last(self, count: int) -> None:
        """Print the last `count` messages over all queues, in the order in which they became visible.

        It reads an equal share of each queue, and then goes further back where that may still find a newer message.
        """
        if not count:
            return
        # A heap of at most `count` lines.
        newest: list[_Line] = []
        # For each queue that may have more: the offset from which it was read, and its oldest line so far.
        starts: dict[int, tuple[int, _Line]] = {}

        def keep(items: Iterator[Item]) -> tuple[int, _Line | None]:
            """Offer the messages of one queue to the heap. Return their count, and the first."""
            seen = 0
            first = None
            for item in items:
                line = self._line(item)
                (heapq.heappush if len(newest) < count else heapq.heappushpop)(newest, line)
                seen += 1
                first = first or line
            return seen, first

        share = min(count, max(math.ceil(count / max(len(self.next_offsets), 1)), RECORDS_MAX))
        for queue in list(self.next_offsets):
            seen, oldest = keep(self._read_end(queue, share))
            # A short read does not prove that the queue has no more: redriven messages may have taken the offsets.
            start = oldest.offset if oldest else self.next_offsets[queue] - share
            if seen < count and start > self._first_offsets[queue]:
                starts[queue] = start, oldest or _UNSEEN
        step = RECORDS_MAX
        while starts:
            # The queue that was read the least far back in time gains the most.
            queue = max(starts, key=lambda queue: starts[queue][1])
            end, oldest = starts.pop(queue)
            if len(newest) == count and oldest <= newest[0]:
                break
            start = max(end - step, self._first_offsets[queue])
            seen, first = keep(self._read_between(queue, start, end))
            # Redriven messages have offsets but are not shown, and there may be millions in a row.
            step = RECORDS_MAX if seen else 2 * step
            if start > self._first_offsets[queue]:
                starts[queue] = start, first or oldest
        for line in sorted(newest):
            self.run.printer.text(line.text + "\n")
        self.run.printer.flush()

    def show_since(self, since_ms: int, key: str = "", limit: int | None = None) -> int:
        """Print the messages that became visible from a time on, or those with a key. Return how many."""
        printed, scans = 0, [self._scan(queue, key, since_ms) for queue in self.next_offsets]
        for item in islice(heapq.merge(*scans, key=lambda item: str(item["visible_time"])), limit):
            self._print(item)
            printed += 1
        return printed

    def _scan(self, queue: int, key: str, since_ms: int) -> Iterator[Item]:
        # The end is that of the first reply, so that the scan of a busy queue ends too.
        offset, end = 0, 1 << 63
        while offset < end:
            reply = self.run.reader.scan_queue(self.topic, queue, offset, key, since_ms)
            self.next_offsets[queue] = offset = reply.next_offset
            end = min(end, reply.end_offset)
            for delivery in reply.deliveries:
                yield from delivery_items(delivery)

    def follow(self) -> None:
        """Print new messages until Ctrl-C, retrying while the broker is unavailable."""
        was_answered = True
        while True:
            try:
                self._print_new()
                was_answered = True
            except Failure as failure:
                if failure.exit is not Exit.UNAVAILABLE:
                    raise
                if was_answered:
                    self.run.printer.say(f"{failure.message} Retrying.")
                was_answered = False
            threading.Event().wait(FOLLOW_PAUSE_S)

    def _print_new(self) -> None:
        for place in self._queues():
            missed = place.first_offset if place.queue >= self._first_count else place.next_offset
            for item in self._read(place.queue, self.next_offsets.get(place.queue, missed), place.next_offset):
                self._print(item)
            self.next_offsets[place.queue] = max(place.next_offset, self.next_offsets.get(place.queue, 0))

    def _read_end(self, queue: int, count: int) -> Iterator[Item]:
        """Yield the last messages of a queue from its leader; another node's end offset may be stale."""
        items, self.next_offsets[queue] = self._page(queue, count, from_end=count)
        while items:
            yield from items
            count -= len(items)
            if count <= 0:
                return
            items, self.next_offsets[queue] = self._page(queue, count, offset=self.next_offsets[queue])

    def _read_between(self, queue: int, offset: int, end: int) -> Iterator[Item]:
        """Yield the messages below the offset `end`, without moving the queue's position."""
        while offset < end:
            items, next_offset = self._page(queue, end - offset, offset=offset)
            yield from (item for item in items if cast("int", item["offset"]) < end)
            if next_offset <= offset:
                return
            offset = next_offset

    def _read(self, queue: int, offset: int, end: int) -> Iterator[Item]:
        while offset < end:
            items, next_offset = self._page(queue, end - offset, offset=offset)
            yield from items
            if next_offset <= offset:
                return
            # Advance now, so that a failure of the next request does not print these again.
            self.next_offsets[queue] = offset = next_offset

    def _page(self, queue: int, count: int, offset: int = 0, from_end: int = 0) -> tuple[list[Item], int]:
        """Return so many messages of a queue at most, and where the next begins."""
        reply = self.run.reader.read_queue(self.topic, queue, count, offset, from_end)
        return [item for delivery in reply.deliveries for item in delivery_items(delivery)], reply.next_offset

    def _line(self, item: Item) -> _Line:
        text = self.run.printer.entry_line(item, self._text(item))
        return _Line(str(item["visible_time"]), cast("int", item["queue"]), cast("int", item["offset"]), text)

    def _print(self, item: Item) -> None:
        self.run.printer.entry(item, self._text(item))

    def _text(self, item: Item) -> str:
        key = item["key"] if item["key"] is not None else "<not text>"
        place = f"{item['visible_time'] or '-'}  {item['topic']}/{item['queue']}@{item['offset']}"
        return f"{place}  {plain_text(str(key)) or '-'}  {show_body(item)}"
