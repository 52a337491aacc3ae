"""Request and reply between the services of two nodes, with a timeout and bounded concurrency on both sides.

Nothing is retransmitted here: a caller that gets no reply retries.
"""

import asyncio
from collections import defaultdict
from collections.abc import Callable, Coroutine
from random import Random
from typing import Any

from tallymq.raftlog.membership import NODES_MAX
from tallymq.service.core.tasks import Tasks

ANSWER_WAIT_S = 5.0
"""Enough for a round trip plus one heartbeat round or log entry. A reply that takes longer than an election is lost."""


class PeerRpc[Reply]:
    """The outgoing and incoming requests of one kind on one node."""

    def __init__(self, random: Random, on_error: Callable[[BaseException], None], in_flight_max: int) -> None:
        """`on_error` receives the exceptions of incoming requests.

        At most `in_flight_max` requests are in flight to each peer, and further ones wait. Incoming requests are
        limited to what all peers together may have in flight; further ones are dropped.
        """
        self._random = random
        self._open: dict[int, tuple[str, int, asyncio.Future[Reply | None]]] = {}
        self._in_flight_max = in_flight_max
        self._slots: defaultdict[str, asyncio.Semaphore] = defaultdict(lambda: asyncio.Semaphore(self._in_flight_max))
        self._incoming = 0
        self._tasks = Tasks(on_error)

    def close(self) -> None:
        """Cancel the incoming requests."""
        self._tasks.cancel()

    async def ask(self, node: str, send: Callable[[int], bool], shard: int = 0) -> Reply | None:
        """Send a request and return the reply, or None if none arrives.

        `send` sends the request with the given ID and returns whether it could. `shard` is the shard that the reply
        must name, if replies name one.
        """
        # Random, so that a late reply to an earlier process is not mistaken for a reply to this one.
        request_id = self._random.getrandbits(64)
        reply: asyncio.Future[Reply | None] = asyncio.get_running_loop().create_future()
        try:
            # The timeout starts after the semaphore, because time spent queueing is not the peer's delay.
            async with self._slots[node], asyncio.timeout(ANSWER_WAIT_S):
                self._open[request_id] = (node, shard, reply)
                return await reply if send(request_id) else None
        except TimeoutError:
            return None
        finally:
            self._open.pop(request_id, None)

    def answered(self, node: str, request_id: int, reply: Reply, shard: int = 0) -> None:
        """Deliver a reply. Ignore it unless it matches an open request to that node."""
        *target, waiting = self._open.get(request_id, ("", 0, None))
        if waiting is not None and target == [node, shard] and not waiting.done():
            waiting.set_result(reply)

    def gone(self, node: str) -> None:
        """End all open requests to a disconnected node without a reply."""
        for target, _, waiting in self._open.values():
            if target == node and not waiting.done():
                waiting.set_result(None)

    def handle_request(self, work: Callable[[], Coroutine[Any, Any, None]]) -> None:
        """Start handling an incoming request, or drop it if too many are in progress."""
        if self._incoming < self._in_flight_max * NODES_MAX:
            self._tasks.start(work()).add_done_callback(self._on_done)
            self._incoming += 1

    def _on_done(self, _task: asyncio.Task[None]) -> None:
        self._incoming -= 1
