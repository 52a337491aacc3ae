"""Watching a topic: its last messages, then new ones, over all its queues."""

from __future__ import annotations

import heapq
import threading
from collections.abc import Iterator
from itertools import islice

import click

from tallymq._base.formats import plain_text
from tallymq.admin import Queue
from tallymq.cli.command import Run
from tallymq.cli.exits import Exit
from tallymq.cli.failure import Failure
from tallymq.cli.printer import Item
from tallymq.cli.record import delivery_items, show_body

FOLLOW_PAUSE_S = 0.3
"""Polling interval; one small request covers all queues."""


class Tail:
    """The position on each queue of a watched topic."""

    def __init__(self, run: Run, topic: str, queue: int | None) -> None:
        self.run = run
        self.topic = topic
        self.queue = queue
        self._first_count = 0
        """The number of queues at the start. Those that are added later are read from their beginning."""
        self.next_offsets = {place.queue: place.next_offset for place in self._queues()}

    def _queues(self) -> list[Queue]:
        found = self.run.reader.describe_topic(self.topic)
        count = len(found.topic.queue_shards)
        self._first_count = self._first_count or count
        if self.queue is not None and self.queue >= count:
            raise click.UsageError(f"{self.topic} has no queue {self.queue}; it has {count}, from 0.")
        return [place for place in found.queues if self.queue in (None, place.queue)]

    def show_last(self, count: int) -> None:
        """Print the last `count` messages over all queues, in the order in which they became visible."""
        if not count:
            return
        items = [item for queue in list(self.next_offsets) for item in self._read_end(queue, count)]
        items.sort(key=lambda item: (str(item["visible_time"]), str(item["queue"])))
        for item in items[-count:]:
            self._print(item)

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

    def _print(self, item: Item) -> None:
        key = item["key"] if item["key"] is not None else "<not text>"
        place = f"{item['visible_time'] or '-'}  {item['topic']}/{item['queue']}@{item['offset']}"
        self.run.printer.entry(item, f"{place}  {plain_text(str(key)) or '-'}  {show_body(item)}")
