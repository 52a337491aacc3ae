"""The engine's side of `receive()`: hands messages from a buffer to the program, one for each request."""

import asyncio
import logging
import os
from collections import deque
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass

from tallymq._base.settings import SETTLE_S_MIN
from tallymq._consume.broadcast import BroadcastBuffer
from tallymq._consume.buffer import Buffer
from tallymq._consume.group_claim import GroupClaim
from tallymq._consume.handlers import describe_error
from tallymq._consume.leases import Nack, cut_reason
from tallymq._consume.received import Work
from tallymq._consume.spec import ConsumerSpec
from tallymq._transport.access import ClusterAccess
from tallymq.exceptions import ClosedError, ConfigurationError, DecodeError, ForkedHandleError, Unavailable
from tallymq.types import Message

log = logging.getLogger("tallymq")

HELD_MAX = 10_000
"""The most messages that a program may hold without settling them."""
RECHECK_S = 0.1
"""How often an idle loop looks whether it has reached the leaders of all queues."""
ABANDONED = Nack(reason="left without ack() or nack()")
OVERDUE = Nack(reason="held for longer than hold_s")
RELEASED = Nack(reason="released")
"""A sentinel for `release()`, compared by identity. It is never sent."""


@dataclass(frozen=True, slots=True)
class PullSpec:
    """The options of one receive()."""

    consumer: ConsumerSpec
    limit: int | None
    idle_timeout_s: float | None
    hold_s: float | None


class Hold:
    """The program's handle on a message. Dropping it unsettled fails the attempt. Thread-safe."""

    __slots__ = ("_puller", "_work", "is_suspect")

    def __init__(self, puller: Puller, work: Work | None) -> None:
        self._puller = puller
        self._work: Work | None = work
        self.is_suspect = work is not None and work.suspect

    def settle(self, failure: Nack | None) -> None:
        """Report the outcome, unless one was reported before. Raises ClosedError, ForkedHandleError."""
        if (work := self._work) is not None:
            self._puller.post(work, failure)
            self._work = None

    def __del__(self) -> None:
        if self._work is not None:
            with suppress(ClosedError, ForkedHandleError):
                self.settle(ABANDONED)


class Puller:
    """The state of one `receive()` loop. Use it only on the engine's loop, unless a method says otherwise.

    A puller is *stopped* once it hands over no more messages, and *finished* once the program also holds none.
    """

    def __init__(
        self, cluster: ClusterAccess, spec: PullSpec, claim: GroupClaim | None, on_finished: Callable[[Puller], None]
    ) -> None:
        self._cluster = cluster
        self._loop = cluster.loop
        self._spec = spec
        self._names = f"{spec.consumer.topic}, group {spec.consumer.group or '(broadcast)'}"
        self._on_finished = on_finished
        self._pid = os.getpid()
        consumer = spec.consumer
        self._buffer = (
            BroadcastBuffer(cluster, consumer) if consumer.broadcast else Buffer(cluster, consumer, self, claim)
        )
        self._claim = claim
        self._buffer.prefetch.limit(spec.limit)
        self._left = spec.limit
        self._holding: dict[Work, asyncio.TimerHandle | None] = {}
        """The messages that the program holds, each with the timer of `hold_s`."""
        self._posted: deque[tuple[Work, Nack | None]] = deque()
        self._drain_is_due = False
        self._settled = asyncio.Event()
        self._one_request = asyncio.Lock()
        self._request: asyncio.Timeout | None = None
        """Interrupts the request that waits for a message, if there is one."""
        self._handed_time: float | None = None
        self._finishing: asyncio.Task[None] | None = None
        self._released = asyncio.Event()
        self.is_stopped = False
        self._is_closed = False
        self._warned: set[Nack] = set()
        self.flush_s = max(cluster.settings.shutdown_timeout_s, SETTLE_S_MIN)
        """How long the puller tries to send outcomes when it ends. Any thread may set this before then."""

    async def start(self) -> None:
        """Join the group and subscribe. Raises TallyError."""
        deadline = self._loop.time() + self._cluster.settings.timeout_s
        await self._buffer.start(await self._cluster.routes.queue_shards(self._spec.consumer.topic, deadline), deadline)

    # The methods of `Taker`, which the buffer calls.

    def is_busy(self) -> bool:
        """Return whether another message would have to wait."""
        return self._request is None

    def correction(self) -> int:
        """Count the program as one worker, however many messages it collects before it settles them."""
        return self.is_busy() - len(self._holding)

    def reserved(self) -> Iterable[Work]:
        """Return nothing: whatever waits may be released."""
        return ()

    # Handing over.

    async def next(self) -> tuple[Message, Hold] | None:
        """Return the next message. Return None at the end, once the outcomes so far were sent. Raises TallyError."""
        self._drain()
        async with self._one_request:
            if not self.is_stopped and (work := await self._take_until_stopped()) is not None:
                return self._hand_over(work)
        finishing = self._stop()
        await self._released.wait()
        if self._holding:
            await self._buffer.flush(self.flush_s)
        else:
            await asyncio.wait([finishing])
        return None

    async def _take_until_stopped(self) -> Work | None:
        if len(self._holding) >= HELD_MAX:
            raise ConfigurationError(
                f"The program holds {HELD_MAX:,} messages of {self._names}.", hint="Call ack() or nack() on some first."
            )
        if self._handed_time is not None:
            self._buffer.prefetch.observe(self._loop.time() - self._handed_time)
            self._handed_time = None
        try:
            async with asyncio.timeout(None) as self._request:
                while (work := await self._wait_for_work()) is not None and not await self._begin(work):
                    pass
                return work
        except TimeoutError:
            return None
        finally:
            self._request = None

    async def _wait_for_work(self) -> Work | None:
        """Return a buffered message, or None after the idle timeout.

        Only time with a stream to every leader counts as idle, so that an outage does not look like an empty topic.
        """
        idle_s, topic = self._spec.idle_timeout_s, self._spec.consumer.topic
        timeout_s = self._cluster.settings.timeout_s
        deadline = self._loop.time() + timeout_s
        self._buffer.subscription.update()
        while True:
            was_connected = idle_s is None or self._buffer.subscription.reaches_leaders()
            with suppress(TimeoutError):
                async with asyncio.timeout(idle_s if was_connected else RECHECK_S):
                    return (await self._buffer.work_queue.take(1, 0))[0]
            if was_connected:
                if self._buffer.subscription.reaches_leaders() and await self._buffer.subscription.is_at_end():
                    return None
                deadline = self._loop.time() + timeout_s
            if self._loop.time() >= deadline:
                raise Unavailable(
                    f"Not every leader of {topic} was reached within {timeout_s:g} s, so it may have more messages."
                    f"{self._cluster.routes.connect_error}"
                )
            self._cluster.routes.refresh_soon([topic])
            await self._cluster.routes.queue_shards(topic, deadline)

    async def _begin(self, work: Work) -> bool:
        """Return whether a message from the work queue can be handed over. Otherwise it has been dealt with."""
        buffer, is_ready = self._buffer, False
        work.running = True
        try:
            if work.suspect and not buffer.is_lost(work):
                # Send the earlier outcomes first. If this message killed the process, a message whose acknowledgement
                # is still unsent would lose an attempt too.
                await buffer.flush(SETTLE_S_MIN)
                await buffer.extend(work.shard, [work], begin_attempt=True)
            if buffer.drop_lost([work]):
                work.message, work.compressed = work.readable(), None
                is_ready = True
        except DecodeError as error:
            log.warning("Message %s of %s cannot be read: %s", work.message.id, self._names, error)
            buffer.settle(work, Nack(reason=cut_reason(describe_error(error))))
        except asyncio.CancelledError:
            buffer.release([work])
            raise
        finally:
            if not is_ready:
                buffer.work_queue.done([work])
                buffer.subscription.update()
        return is_ready

    def _hand_over(self, work: Work) -> tuple[Message, Hold]:
        hold_s = self._spec.hold_s
        self._holding[work] = None if hold_s is None else self._loop.call_later(hold_s, self._settle, work, OVERDUE)
        self._handed_time = self._loop.time()
        work.return_credit()
        if self._left is not None:
            self._left -= 1
            self._buffer.prefetch.limit(self._left)
            if self._left == 0:
                self._stop()
        if self._spec.consumer.broadcast:
            # There is no outcome to wait for.
            self._settle(work, None)
            return work.message, Hold(self, None)
        self._buffer.subscription.update()
        return work.message, Hold(self, work)

    # Outcomes.

    def post(self, work: Work, failure: Nack | None) -> None:
        """Queue an outcome. Safe in any thread and in a finalizer. Raises ClosedError, ForkedHandleError."""
        self.check_process()
        if self._is_closed or self._loop.is_closed():
            raise ClosedError(
                f"The receiver or client was closed, so message {work.message.id} has gone back to its group.",
                hint="Call ack() or nack() before close(), or inside the `with` block.",
            )
        self._posted.append((work, failure))
        if not self._drain_is_due:
            self._drain_is_due = True
            with suppress(RuntimeError):
                self._loop.call_soon_threadsafe(self._drain)

    def _drain(self) -> None:
        self._drain_is_due = False
        while self._posted:
            work, failure = self._posted[0]
            if work in self._holding:
                self._settle(work, failure)
            elif failure is None:
                log.warning("Message %s of %s was acknowledged after it had gone back", work.message.id, self._names)
            # Remove the outcome only now, so that `is_settled` on another thread never misses it.
            self._posted.popleft()

    def _settle(self, work: Work, failure: Nack | None) -> None:
        if (timer := self._holding.pop(work)) is not None:
            timer.cancel()
        if failure in (ABANDONED, OVERDUE) and failure not in self._warned:
            self._warned.add(failure)
            log.warning(
                "Message %s of %s was %s, so its attempt has failed", work.message.id, self._names, failure.reason
            )
        if failure is RELEASED:
            self._buffer.release([work])
        else:
            self._buffer.settle(work, failure)
        self._buffer.work_queue.done([work])
        self._buffer.subscription.update()
        self._settled.set()

    # The end.

    def check_process(self) -> None:
        """Raise ForkedHandleError in a forked child. Thread-safe."""
        if os.getpid() != self._pid:
            raise ForkedHandleError("This receiver, or its message, is from before a fork.")

    @property
    def is_finished(self) -> bool:
        """Whether nothing is left to do. Thread-safe."""
        return self._finishing is not None and self._finishing.done()

    @property
    def streams(self) -> int:
        """The number of its subscriptions. Thread-safe."""
        return 0 if self.is_stopped or (self._claim is not None and self._claim.must_wait) else 1

    @property
    def is_settled(self) -> bool:
        """Whether every outcome and every grant of credit was sent. Thread-safe."""
        is_finishing = self.is_stopped and not self._holding
        return not (is_finishing or self._posted) and self._buffer.is_flushed and self._buffer.subscription.is_settled

    def stop_soon(self) -> None:
        """Stop. Safe in any thread, in a signal handler and in a finalizer."""
        if not self.is_stopped and os.getpid() == self._pid:
            self.is_stopped = True
            with suppress(RuntimeError):
                self._loop.call_soon_threadsafe(self._stop)

    def _stop(self) -> asyncio.Task[None]:
        self.is_stopped = True
        if self._finishing is None:
            self._finishing = asyncio.create_task(self._finish())
            if self._request is not None:
                self._request.reschedule(self._loop.time())
        return self._finishing

    async def _finish(self) -> None:
        try:
            async with self._one_request:
                await self._buffer.stop()
            self._released.set()
            while self._holding:
                self._settled.clear()
                await self._settled.wait()
                if len(self._buffer.held) > len(self._holding):
                    # Some messages could not be released earlier, because they were ordered behind a message of their
                    # key that the program held.
                    self._buffer.release(self._buffer.waiting())
            await self._buffer.close(self.flush_s)
        finally:
            self._released.set()
            self._on_finished(self)

    async def close(self) -> None:
        """Stop, fail the attempts of the messages that the program still holds, and send all outcomes."""
        self._is_closed = True
        finishing = self._stop()
        async with self._one_request:
            self._drain()
            for work in list(self._holding):
                self._settle(work, ABANDONED)
        await asyncio.wait([finishing])
