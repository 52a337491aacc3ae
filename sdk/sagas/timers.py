"""Finds a reply that was stored before a timer fired, but is not handled yet.

Replies are handled concurrently, and one whose callback raises is retried later. So a timer can overtake its reply.
"""

import contextlib
from dataclasses import dataclass, field

from tallymq._consume.received import message_of
from tallymq._transport.access import ClusterAccess
from tallymq._transport.channel import ADMIN
from tallymq.exceptions import Unavailable
from tallymq.proto import admin_pb2 as pb
from tallymq.sagas.progress import Progress
from tallymq.sagas.protocol import Outcome, Phase, Reply, reply_of
from tallymq.types import Message, Reject, utc_time

CALL_S = 5.0
CLOCK_SKEW_MS = 600_000
"""How far the starter's clock may be ahead of the broker's."""
PAGE_MIN, PAGE_MAX = 16, 1_000
READ_MAX = 5_000
"""The most messages that one search reads from a queue. The broker filters by key, so it limits only keyless ones."""
SCANNED_S = 30.0
"""How long a `Scanned` range is used and extended."""


@dataclass(slots=True)
class Scanned:
    """A range of a queue that was read, and the commands that it answers. It saves each timer reading a backlog."""

    start: int = 0
    end: int = 0
    expiry_time: float = 0.0
    answered: dict[tuple[str, Phase], int] = field(default_factory=dict)
    """The offset of each command's first reply."""


class Scans:
    """The ranges that recent searches have read, by queue and start time."""

    def __init__(self) -> None:
        self._ranges: dict[tuple[int, int], Scanned] = {}

    def range_for(self, request: pb.FindMessagesRequest, now: float) -> Scanned:
        """Return the range in which a search begins, which may be a new one."""
        self._ranges = {key: each for key, each in self._ranges.items() if now < each.expiry_time}
        found = self._ranges.get(key := (request.queue, request.since_time_ms))
        if found is None or not found.start <= request.offset <= found.end:
            found = self._ranges[key] = Scanned(request.offset, request.offset, now + SCANNED_S)
        return found


async def earlier_reply(
    cluster: ClusterAccess, group: str, timer: Message, progress: Progress, scans: Scans
) -> Reply | None:
    """Return an unacknowledged reply to the outstanding command that precedes its timer. Raises TallyError."""
    found = await cluster.call(ADMIN + "GetGroup", pb.GetGroupRequest(name=group), pb.GetGroupReply, CALL_S)
    shards = await cluster.routes.queue_shards(timer.topic, cluster.loop.time() + CALL_S)
    if not set(shards).isdisjoint(found.missing_shards):
        raise Unavailable(f"A shard of {timer.topic} has no leader, and may hold the reply.")
    watermarks = {each.queue: each.floor_offset for each in found.group.queues if each.topic == timer.topic}
    # Rounded down, so that sagas of a similar age share their scans.
    since_ms = max(0, progress.events[0].time_ms // CLOCK_SKEW_MS - 1) * CLOCK_SKEW_MS
    # A participant in another language may reply without the key, and so to any queue.
    for queue, key in [(timer.queue, progress.key), *((each, "") for each in range(len(shards)))]:
        request = pb.FindMessagesRequest(
            topic=timer.topic, queue=queue, key=key, offset=watermarks.get(queue, 0), since_time_ms=since_ms
        )
        scanned = Scanned() if key else scans.range_for(request, cluster.loop.time())
        command = progress.step_ids[progress.position], progress.phase
        request.offset = max(request.offset, scanned.answered.get(command, scanned.end))
        if reply := await _search(cluster, request, timer, progress, scanned):
            return reply
    return None


async def _search(
    cluster: ClusterAccess, request: pb.FindMessagesRequest, timer: Message, progress: Progress, scanned: Scanned
) -> Reply | None:
    end, read = timer.offset if request.queue == timer.queue else 1 << 63, 0
    counted_since = utc_time(max(0, progress.events[0].time_ms - CLOCK_SKEW_MS))
    while request.offset < end and read < READ_MAX:
        request.records_max = min(PAGE_MAX, PAGE_MIN + 4 * request.records_max)
        page = await cluster.call(ADMIN + "FindMessages", request, pb.FindMessagesReply, CALL_S)
        for delivery in page.deliveries:
            message = message_of(delivery, 0, delivery.records.records[0])
            if message.offset >= end or message.visible_time > timer.visible_time:
                return None
            read += message.visible_time >= counted_since
            scanned.end = max(scanned.end, message.offset + 1)
            with contextlib.suppress(Reject):
                reply = reply_of(message)
                if reply.outcome not in {Outcome.DEADLINE, Outcome.RETRY}:
                    scanned.answered.setdefault((reply.step, reply.phase), message.offset)
                    if progress.expects(reply):
                        return reply
        request.offset, end = page.next_offset, min(end, page.end_offset)
    return None
