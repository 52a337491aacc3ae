"""Gives a turn to the queues whose messages a slow consumer has released.

Such a consumer handles what arrives first, and releases the rest. The nearest node would win that race every time, and
the queues of the other nodes would wait for as long as it has a backlog.
"""

import asyncio
from collections.abc import Callable, Iterable

from tallymq._consume.received import Work

HEAD_START_S = 0.1
"""How long other messages wait for the queue whose turn it is. They wait once for each release of the buffer."""


class QueueTurns:
    """Passes delivered messages on to `put`. After a release, those of one released queue go first."""

    def __init__(self, put: Callable[[Work], None]) -> None:
        self._put = put
        self._passed_over: dict[int, int] = {}
        """The priority of each released queue that has had no turn since. The first queue is next."""
        self._turn: int | None = None
        """The queue whose message is awaited."""
        self._waiting: list[Work] = []
        self._timer: asyncio.TimerHandle | None = None

    def pass_over(self, works: Iterable[Work]) -> None:
        """Record that these messages were released because no worker was free."""
        for work in works:
            self._passed_over.setdefault(work.leased.queue, work.message.priority)
        self._turn = next(iter(self._passed_over), None)

    def put(self, work: Work) -> None:
        """Pass a message on, now or after the head start. The messages of a queue keep their order."""
        if self._turn is None:
            self._put(work)
        elif work.leased.queue == self._turn:
            self._put(work)
            self._end_turn()
        elif work.message.priority > self._passed_over[self._turn] and not self._waiting:
            self._put(work)
        else:
            self._waiting.append(work)
            self._timer = self._timer or asyncio.get_running_loop().call_later(HEAD_START_S, self._end_turn)

    def _end_turn(self) -> None:
        assert self._turn is not None
        del self._passed_over[self._turn]
        self._turn = None
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        waiting, self._waiting = self._waiting, []
        for work in waiting:
            self._put(work)
