"""Joins concurrent small calls into one, because a command costs every replica far more than one more record in it.

As in Nagle's algorithm, a call runs at once if none of its kind is in flight, and otherwise leaves with the next batch.
"""

import asyncio
from collections.abc import Awaitable, Callable, Hashable
from dataclasses import dataclass, field

from tallymq.service.core.forwarding.router import RETRYING_S_DEFAULT
from tallymq.service.core.lifecycle import deadline, time_left_s

BATCH_CALLS_MAX = 128
LINGER_S = 0.25
"""The longest that a batch waits for the calls in flight, which may be waiting for an election."""


@dataclass
class _Batch[Item, Result]:
    timer: asyncio.Handle
    calls: dict[asyncio.Future[tuple[Result, int]], tuple[Item, float]] = field(default_factory=dict)
    """Each caller's item and deadline in loop time, by the future of its result."""
    task: asyncio.Task[None] | None = None


class Coalescer[Key: Hashable, Item, Result]:
    """Passes the items of concurrent calls with the same key to one call of `run`.

    With `per_iteration`, a batch has the calls of one iteration of the event loop, and waits for no other batch.
    """

    def __init__(self, run: Callable[[Key, list[Item]], Awaitable[Result]], *, per_iteration: bool = False) -> None:
        self._run = run
        self._per_iteration = per_iteration
        self._in_flight: dict[Key, int] = {}
        self._waiting: dict[Key, _Batch[Item, Result]] = {}

    async def submit(self, key: Key, item: Item) -> tuple[Result, int]:
        """Return the result of the batch with this item, and the item's position in it. Raises what `run` raises."""
        if key not in self._in_flight and not self._per_iteration:
            self._in_flight[key] = 1
            try:
                return await self._run(key, [item]), 0
            finally:
                self._ended(key)
        loop = asyncio.get_running_loop()
        batch = self._waiting.get(key)
        if batch is None:
            if self._per_iteration:
                timer = loop.call_soon(self._start, key)
            else:
                timer = loop.call_later(LINGER_S, self._start, key)
            batch = self._waiting[key] = _Batch(timer)
        result = loop.create_future()
        left_s = time_left_s()
        until = loop.time() + (RETRYING_S_DEFAULT if left_s is None else left_s)
        batch.calls[result] = (item, until)
        if len(batch.calls) == BATCH_CALLS_MAX:
            self._start(key)
        try:
            outcome: tuple[Result, int] = await result
        except asyncio.CancelledError:
            del batch.calls[result]
            if batch.task is not None and not batch.calls:
                batch.task.cancel()
            raise
        return outcome

    def _start(self, key: Key) -> None:
        batch = self._waiting.pop(key)
        batch.timer.cancel()
        if batch.calls:
            self._in_flight[key] = self._in_flight.get(key, 0) + 1
            batch.task = asyncio.create_task(self._serve(key, batch))
            batch.task.add_done_callback(lambda _: self._ended(key))

    def _ended(self, key: Key) -> None:
        if key in self._waiting:
            self._start(key)
        self._in_flight[key] -= 1
        if not self._in_flight[key]:
            del self._in_flight[key]

    async def _serve(self, key: Key, batch: _Batch[Item, Result]) -> None:
        """Run a batch until the latest deadline of its callers."""
        calls = dict(batch.calls)
        left_s = max([until for _, until in calls.values()], default=0.0) - asyncio.get_running_loop().time()
        try:
            with deadline(left_s):
                outcome = await self._run(key, [item for item, _ in calls.values()])
        except Exception as error:  # noqa: BLE001 - the callers report it
            for result in calls:
                if not result.done():
                    result.set_exception(error)
            return
        for position, result in enumerate(calls):
            if not result.done():
                result.set_result((outcome, position))
