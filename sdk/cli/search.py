"""Scanning a topic by key and time, for `message find` and `message tail --since`."""

from __future__ import annotations

import heapq
from collections.abc import Iterator

from tallymq.cli.command import Run
from tallymq.cli.printer import Item
from tallymq.cli.record import delivery_items
from tallymq.proto import admin_pb2 as admin

PAGE = 200


def scan(run: Run, topic: str, next_offsets: dict[int, int], key: str, since_ms: int) -> Iterator[Item]:
    """Yield the matching messages of the queues in `next_offsets`, oldest first, and set where each scan ended."""

    def of_queue(queue: int) -> Iterator[Item]:
        request = admin.FindMessagesRequest(topic=topic, queue=queue, key=key, since_time_ms=since_ms, records_max=PAGE)
        # The end is that of the first reply, so that the scan of a busy queue ends too.
        end = 1 << 63
        while request.offset < end:
            reply = run.reader.call(request, admin.FindMessagesReply)
            next_offsets[queue] = request.offset = reply.next_offset
            end = min(end, reply.end_offset)
            for delivery in reply.deliveries:
                yield from delivery_items(delivery)

    return heapq.merge(*map(of_queue, list(next_offsets)), key=lambda item: str(item["visible_time"]))
