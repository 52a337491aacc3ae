"""Serves a check session to a client that answers by committing or rolling back, at any node, or not at all.

A session has a limited number of slots, which keep a backlog from flooding its client, and never sees such answers. So
the stream watches the checks that its client has taken, and dismisses each once it is decided or overdue. One that is
still in doubt then counts as unanswered, and is repeated with backoff.
"""

import asyncio
from collections import defaultdict, deque
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from tallymq.proto.broker_logic.model import Check
from tallymq.proto.broker_logic.validation import WAIT_MS_MAX, check_range
from tallymq.service.core.lifecycle import Draining
from tallymq.service.core.simple.model import MESSAGES_MAX, TransactionCheck
from tallymq.service.core.simple.transactions import CHECK_BYTES_MAX, SizedCheck, TransactionReader
from tallymq.service.core.tasks import Tasks
from tallymq.service.core.transactions.halves import Half
from tallymq.service.core.transactions.sessions import Session
from tallymq.service.observability.metrics import Metrics

ANSWER_WAIT_S = 2.0
"""How long a check that the client has taken keeps its slot. It ends before the next check can be due."""
WATCH_S_MIN = 0.01
WATCH_S_MAX = 0.25
"""The pause between polls of the taken checks. It doubles while none of them is decided."""
PREFETCH_BYTES_MAX = 32 << 10
"""Checks are read concurrently as they arrive, up to this size. Larger ones are read when the client takes them."""
CHECK_OVERHEAD_BYTES = 1_024
"""What ids and the request id add to a check's messages, at most."""


class CheckStream:
    """The checks of one producer group, for one client."""

    def __init__(self, session: Session, reader: TransactionReader, draining: Draining, metrics: Metrics) -> None:
        self._session = session
        self._reader = reader
        self._draining = draining
        self._answers = metrics.checks_answered
        self._arrived: deque[tuple[Check, asyncio.Task[list[Half | None]]]] = deque()
        """Checks that the client has not taken completely, each with its read. Each holds a slot of the session."""
        self._ready: deque[SizedCheck] = deque()
        """The transactions of the first check in `_arrived` that the client has not taken."""
        self._taken: dict[int, tuple[Check, float]] = {}
        """Checks by number, each with the loop time at which it is dismissed."""
        self._wakeup = asyncio.Event()
        self._has_taken = asyncio.Event()
        self._tasks = Tasks(self._failed)
        self._error: BaseException | None = None

    @contextmanager
    def running(self) -> Iterator[None]:
        """Receive and watch checks until the block ends."""
        with self._tasks as tasks:
            tasks.start(self._session.send_checks(self._arrive))
            tasks.start(self._watch())
            tasks.start(self._wake_on_drain())
            yield

    async def take(self, max_checks: int = 1, wait_ms: int | None = None) -> list[TransactionCheck]:
        """Return the next checks, which together stay below 4 MiB.

        Args:
            max_checks: 1 to 1,000.
            wait_ms: How long to wait for the first, up to 60,000; None waits without a limit.

        Returns:
            The checks; none if the wait ended.

        Raises:
            Refused: OUT_OF_RANGE, or SHUTTING_DOWN when the node begins to drain.
        """
        check_range(max_checks, 1, MESSAGES_MAX, "max_checks")
        check_range(wait_ms or 0, 0, WAIT_MS_MAX, "wait_ms")
        loop = asyncio.get_running_loop()
        until = None if wait_ms is None else loop.time() + wait_ms / 1_000
        found: list[TransactionCheck] = []
        bytes_left = CHECK_BYTES_MAX
        while len(found) < max_checks:
            if self._ready:
                bytes_left -= self._ready[0].size_bytes + CHECK_OVERHEAD_BYTES
                if found and bytes_left < 0:
                    break
                found.append(self._take_ready())
            elif self._arrived and not self._draining.begun.is_set():
                check, read = self._arrived[0]
                self._ready.extend(await self._reader.undecided(check, await asyncio.shield(read)))
                if not self._ready:
                    self._arrived.popleft()
                    self._session.dismiss(check.number)
                    if until is not None and loop.time() >= until:
                        break
            elif found or not await self._wait(until):
                break
        return found

    def dismiss_taken(self) -> None:
        """Before the session closes: leave the taken checks to their backoff. The others are repeated soon."""
        while self._taken:
            number, _ = self._taken.popitem()
            self._session.dismiss(number)

    def _take_ready(self) -> TransactionCheck:
        transaction, _ = self._ready.popleft()
        if not self._ready:
            check, _ = self._arrived.popleft()
            self._taken[check.number] = check, asyncio.get_running_loop().time() + ANSWER_WAIT_S
            self._has_taken.set()
        return transaction

    async def _wait(self, until: float | None) -> bool:
        """Wait for a wakeup, and return whether it came in time. Raises Refused if the stream has ended."""
        self._draining.check()
        if self._error is not None:
            raise self._error
        self._wakeup.clear()
        with suppress(TimeoutError):
            async with asyncio.timeout_at(until):
                await self._wakeup.wait()
        return self._wakeup.is_set()

    async def _arrive(self, check: Check) -> None:
        self._arrived.append((check, self._tasks.start(self._reader.read(check, PREFETCH_BYTES_MAX))))
        self._wakeup.set()

    async def _wake_on_drain(self) -> None:
        await self._draining.begun.wait()
        self._wakeup.set()

    def _failed(self, error: BaseException) -> None:
        self._error = error
        self._wakeup.set()

    async def _watch(self) -> None:
        pause_s = WATCH_S_MIN
        while True:
            if not self._taken:
                self._has_taken.clear()
                await self._has_taken.wait()
                pause_s = WATCH_S_MIN
            await asyncio.sleep(pause_s)
            by_shard = defaultdict[int, list[tuple[Check, float]]](list)
            for check, until in self._taken.values():
                by_shard[check.shard].append((check, until))
            answered = await asyncio.gather(
                *(self._dismiss_finished(shard, taken) for shard, taken in by_shard.items())
            )
            pause_s = WATCH_S_MIN if any(answered) else min(2 * pause_s, WATCH_S_MAX)

    async def _dismiss_finished(self, shard: int, taken: list[tuple[Check, float]]) -> bool:
        """Dismiss the decided and the overdue checks of a shard. Return whether any was decided."""
        halves = await self._reader.halves(shard, [(check.index, check.batch) for check, _ in taken])
        now = asyncio.get_running_loop().time()
        is_any_decided = False
        for (check, until), half in zip(taken, halves, strict=True):
            if half is not None and not check.in_doubt & ~(half.committed | half.rolled_back):
                self._answers.labels("commit").inc((half.committed & check.in_doubt).bit_count())
                self._answers.labels("roll_back").inc((half.rolled_back & check.in_doubt).bit_count())
                is_any_decided = True
            elif now < until:
                continue
            self._session.dismiss(check.number)
            self._taken.pop(check.number, None)
        return is_any_decided
