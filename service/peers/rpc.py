"""What the services of two nodes ask each other: an answer is awaited, but not for long, nor from a node that is gone.

What gets lost is asked again by whoever needs it. Nobody hears more at once than it can do, and nobody asks for more.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Callable, Coroutine
from random import Random
from typing import Any, Generic, TypeVar

from tallymq.raftlog.membership import NODES_MAX
from tallymq.service.core.tasks import Tasks

ANSWER_WAIT_S = 5.0
"""A round of heartbeats or one entry, and the way there and back: what takes longer than an election got lost."""

Reply = TypeVar("Reply")


class Asking(Generic[Reply]):
    """All of one kind, of one node."""

    def __init__(self, random: Random, on_error: Callable[[BaseException], None], asked_max: int) -> None:
        """`on_error` is told what went wrong with something that another node asked for.

        `asked_max`: of this node under way to one other; more wait. Of all nodes as many are heard as they ask at once;
        more are not heard, and come again.
        """
        self._random = random
        self._open: dict[int, tuple[str, int, asyncio.Future[Reply | None]]] = {}
        self._asked_max = asked_max
        self._turns: defaultdict[str, asyncio.Semaphore] = defaultdict(lambda: asyncio.Semaphore(self._asked_max))
        self._heard = 0
        self._tasks = Tasks(on_error)

    def close(self) -> None:
        """Do nothing more for others."""
        self._tasks.cancel()

    async def ask(self, node: str, say: Callable[[int], bool], shard: int = 0) -> Reply | None:
        """Return what a node answers, None where no answer comes.

        `say` tells it the question under this number, and returns whether it could. `shard`: which one an answer must
        name, if answers do.
        """
        # Random, so that an answer to the process before this one, however late, is not taken for one to this.
        number = self._random.getrandbits(64)
        reply: asyncio.Future[Reply | None] = asyncio.get_running_loop().create_future()
        try:
            # In this order: who waits for its turn has asked nothing yet, and that is no silence of the other node.
            async with self._turns[node], asyncio.timeout(ANSWER_WAIT_S):
                self._open[number] = (node, shard, reply)
                return await reply if say(number) else None
        except TimeoutError:
            return None
        finally:
            self._open.pop(number, None)

    def answered(self, node: str, number: int, reply: Reply, shard: int = 0) -> None:
        """Take an answer, from the node that was asked; of anything else nothing is made."""
        *asked, waiting = self._open.get(number, ("", 0, None))
        if waiting is not None and asked == [node, shard] and not waiting.done():
            waiting.set_result(reply)

    def gone(self, node: str) -> None:
        """Wait no more for a node that cannot be reached."""
        for asked, _, waiting in self._open.values():
            if asked == node and not waiting.done():
                waiting.set_result(None)

    def hear(self, work: Callable[[], Coroutine[Any, Any, None]]) -> None:
        """Do what another node asks for, unless too much is under way."""
        if self._heard < self._asked_max * NODES_MAX:
            self._tasks.start(work()).add_done_callback(self._is_done)
            self._heard += 1

    def _is_done(self, _task: asyncio.Task[None]) -> None:
        self._heard -= 1
