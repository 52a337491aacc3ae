"""Lets one call search many small queues. A cluster may have thousands, and a call costs more than most of them."""

from collections import defaultdict, deque
from collections.abc import Awaitable, Callable, Iterable
from itertools import islice

from tallymq.proto import admin_pb2 as pb

QUEUES_MIN = 4
QUEUES_MAX = 256
"""How many further queues a call names. Their number follows how many the last call has answered for."""
REQUEST_BYTES_MAX = 4 << 10
"""The server's limit for a search's request."""
_QUEUE_BYTES = 9
"""The most that a further queue adds to a request, besides its topic's name."""


class ReadAhead:
    """The first parts of the queues of `topics`, which the search must ask for in that order."""

    def __init__(self, topics: Iterable[pb.Topic]) -> None:
        self._unasked = defaultdict[int, deque[tuple[str, int]]](deque)
        """By shard."""
        for topic in topics:
            for queue, shard in enumerate(topic.queue_shards):
                self._unasked[shard].append((topic.name, queue))
        self._replies: dict[tuple[str, int], pb.TraceReply] = {}
        self._count = QUEUES_MIN

    async def ask(
        self, request: pb.TraceQueueRequest, shard: int, call: Callable[[], Awaitable[pb.TraceReply | None]]
    ) -> pb.TraceReply | None:
        """Return the first part of a queue. `call` sends `request`, and returns None if that fails."""
        unasked = self._unasked[shard]
        place = unasked.popleft()
        assert place == (request.topic, request.queue), "the search leaves no queue out"
        if place in self._replies:
            return self._replies.pop(place)
        room_bytes = REQUEST_BYTES_MAX - request.ByteSize()
        for topic, queue in islice(unasked, self._count):
            room_bytes -= len(topic.encode()) + _QUEUE_BYTES
            if room_bytes < 0:
                break
            request.further_queues.add(topic=topic, queue=queue)
        reply = await call()
        del request.further_queues[:]
        replies = reply.further_replies if reply is not None else ()
        self._replies.update(zip(unasked, replies, strict=False))
        self._count = min(QUEUES_MIN + 2 * len(replies), QUEUES_MAX)
        return reply
