"""Frames for topics that this node has not heard of. They wait a moment, as the topics may just have been made.

Anybody can invent names, and a frame lies in memory while it waits. So what is no frame is refused before, one wait is
for all that a frame names, and where much waits already no more does: it is told at once that this node may be behind.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

from tallymq.proto import frames_pb2
from tallymq.service.core.cluster import TOPIC_WAIT_S
from tallymq.service.core.produce.batches import check_frame
from tallymq.service.core.produce.frames import Frames

WAITING_BYTES_MAX = 64 << 20
"""Of all frames that wait. Their calls hold as much again: what was received."""


class Unheard:
    """Those of one node."""

    def __init__(self) -> None:
        self._waiting_bytes = 0

    async def wait(self, frames: Frames, request: frames_pb2.PublishRequest | frames_pb2.PrepareRequest) -> None:
        """Return when the frame may be tried: its topics are known, or it has waited enough. Raises Refused."""
        unknown = frames.unknown_topics(request.batches)
        if not unknown:
            return
        check_frame(request.batches, validate_records=False)
        size = request.ByteSize()
        if self._waiting_bytes + size > WAITING_BYTES_MAX:
            return
        self._waiting_bytes += size
        try:
            await _wait_once(frames, unknown)
        finally:
            self._waiting_bytes -= size


async def _wait_once(frames: Frames, unknown: Sequence[str]) -> None:
    """Return once all topics are known, or the time is over; who begins to wait just before may wait as long again."""
    loop = asyncio.get_running_loop()
    deadline = loop.time() + TOPIC_WAIT_S
    for name in unknown:
        if loop.time() >= deadline:
            return
        await frames.wait_for_topic(name)
