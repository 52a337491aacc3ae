"""Pull consumption: what `Tally.receive` and `AsyncTally.receive` return, and the messages that they yield."""

import asyncio
import inspect
import math
import time
from collections.abc import Awaitable, Callable, Coroutine
from dataclasses import fields
from datetime import timedelta
from numbers import Real
from typing import Any, Self

from tallymq._base import tracing
from tallymq._base.flows import Flow
from tallymq._base.tasks import Done
from tallymq._consume.consumer import DELAY_MS_MAX
from tallymq._consume.leases import Nack, cut_reason
from tallymq._consume.puller import RELEASED, Hold, Puller, PullSpec
from tallymq._runtime import flows
from tallymq.exceptions import ClosedError, ConfigurationError
from tallymq.types import Duration, Message, duration_ms

_FIELDS = tuple(each.name for each in fields(Message))


class _HeldMessage(Message):
    """A message with the program's hold on it. The hold is no field, so a copy or a pickle has only the data."""

    __slots__ = ("_hold",)
    _hold: Hold

    def _settle(self, failure: Nack | None) -> None:
        if not hasattr(self, "_hold"):
            raise ConfigurationError("A copy of a message cannot be settled.", hint="Use the one from receive().")
        self._hold.settle(failure)

    def _release(self) -> None:
        if self.attempt_token:
            raise ConfigurationError(
                "A message of a key-ordered topic cannot be released: later ones of its key may be on their way.",
                hint="Call nack(), which takes them back too.",
            )
        self._settle(RELEASED)

    @property
    def is_suspect(self) -> bool:
        """Whether an earlier lease of the message expired, so that it may have killed its consumer."""
        return hasattr(self, "_hold") and self._hold.is_suspect


def _held[Held: _HeldMessage](kind: type[Held], taken: tuple[Message, Hold], spec: PullSpec, began_ns: int) -> Held:
    message, hold = taken
    if (spans := tracing.active()) is not None:
        spans.received(message, spec.consumer.group, began_ns)
    made = kind(**{name: getattr(message, name) for name in _FIELDS})
    object.__setattr__(made, "_hold", hold)
    return made


def _nack(delay: object, reason: str) -> Nack:
    if isinstance(delay, Real) and math.isfinite(delay):
        delay_ms = float(delay) * 1000
    elif isinstance(delay, timedelta):
        delay_ms = delay.total_seconds() * 1000
    elif delay is None:
        return Nack(reason=cut_reason(str(reason)))
    else:
        delay_ms = duration_ms("delay", delay)
    if delay_ms > DELAY_MS_MAX:
        raise ConfigurationError(f"delay is at most 24 hours, not {delay}.")
    return Nack(delay_ms=round(max(1, delay_ms)), reason=cut_reason(str(reason)))


class ReceivedMessage(_HeldMessage):
    """A `Message` from `Tally.receive`, which the program settles with `ack`, `nack` or `reject`.

    The first of these calls counts, and later ones do nothing. They work in any thread and return at once: the outcome
    is sent in the background, and before the loop ends or `close()` returns.

    Example:
        for message in tally.receive("jobs", group="workers"):
            if run(message.json()):
                message.ack()
            else:
                message.nack()
    """

    __slots__ = ()

    def ack(self) -> None:
        """Acknowledge the message, so that its group does not get it again.

        Raises:
            ClosedError: The receiver or the client was closed, and the message has gone back.

        Example:
            for message in tally.receive("jobs", group="workers"):
                run(message.json())
                message.ack()
        """
        self._settle(None)

    def nack(self, *, delay: Duration | float | None = None, reason: str = "nack()") -> None:
        """Fail this attempt. The message is delivered again, or becomes a dead letter if this was its last attempt.

        Args:
            delay: The wait before the next attempt, at most 24 hours: seconds, a timedelta or text such as "5m". By
                default the group's backoff applies.
            reason: Recorded with the attempt, and cut to 1,024 bytes.

        Raises:
            ConfigurationError: `delay` is invalid. The message is still held.
            ClosedError: See `ack`.

        Example:
            message.nack(delay="30s", reason="rate limited")
        """
        self._settle(_nack(delay, reason))

    def reject(self, reason: str = "rejected") -> None:
        """Make the message a dead letter at once, as `raise Reject` does in a handler.

        Args:
            reason: Recorded with the dead letter, and cut to 1,024 bytes.

        Raises:
            ClosedError: See `ack`.

        Example:
            message.reject("no such account")
        """
        self._settle(Nack(reason=cut_reason(str(reason)), dead_letter=True))

    def release(self) -> None:
        """Give the message back unhandled. It is delivered again at once, and keeps its attempt.

        Raises:
            ConfigurationError: The topic is ordered by key. The message is still held.
            ClosedError: See `ack`.

        Example:
            if shutting_down:
                message.release()
        """
        self._release()


class AsyncReceivedMessage(_HeldMessage):
    """A `Message` from `AsyncTally.receive`. Its methods are those of `ReceivedMessage`; awaiting them is optional.

    Example:
        async for message in tally.receive("jobs", group="workers"):
            await run(message.json())
            await message.ack()
    """

    __slots__ = ()

    @inspect.markcoroutinefunction
    def ack(self) -> Awaitable[None]:
        """Acknowledge the message. See `ReceivedMessage.ack`.

        Example:
            await message.ack()
        """
        self._settle(None)
        return Done()

    @inspect.markcoroutinefunction
    def nack(self, *, delay: Duration | float | None = None, reason: str = "nack()") -> Awaitable[None]:
        """Fail this attempt. See `ReceivedMessage.nack`.

        Example:
            await message.nack(delay="30s", reason="rate limited")
        """
        self._settle(_nack(delay, reason))
        return Done()

    @inspect.markcoroutinefunction
    def reject(self, reason: str = "rejected") -> Awaitable[None]:
        """Make the message a dead letter at once. See `ReceivedMessage.reject`.

        Example:
            await message.reject("no such account")
        """
        self._settle(Nack(reason=cut_reason(str(reason)), dead_letter=True))
        return Done()

    @inspect.markcoroutinefunction
    def release(self) -> Awaitable[None]:
        """Give the message back unhandled. See `ReceivedMessage.release`.

        Example:
            if shutting_down:
                await message.release()
        """
        self._release()
        return Done()


class Receiver:
    """An iterator over a topic's messages, from `Tally.receive`. Several threads may share it.

    Dropping it, as leaving a `for` loop does, is the same as `stop`. Leaving a `with` block is the same as `close`.

    Example:
        with tally.receive("jobs", group="workers") as messages:
            for message in messages:
                run(message.json())
                message.ack()
    """

    _puller: Puller | None = None

    def __init__(self, drive: Callable[[Flow[Any]], Any], spec: PullSpec) -> None:
        self._drive = drive
        self._spec = spec
        self._puller = drive(flows.on_engine(lambda runtime: runtime.pull(spec)))

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> ReceivedMessage:
        began_ns = time.time_ns()
        if (taken := self._run(Puller.next)) is None:
            raise StopIteration
        return _held(ReceivedMessage, taken, self._spec, began_ns)

    def stop(self) -> None:
        """End the loop and release the prefetched messages. Those that the program holds can still be settled.

        It returns at once, and is safe in any thread and in a signal handler.

        Example:
            signal.signal(signal.SIGTERM, lambda *_: messages.stop())
        """
        if self._puller is not None:
            self._puller.stop_soon()

    def close(self) -> None:
        """Stop, fail the attempt of each message that is not settled, and wait until all outcomes are sent.

        Example:
            messages = tally.receive("jobs", group="workers")
            next(messages).ack()
            messages.close()
        """
        self._run(Puller.close)

    def _run(self, step: Callable[[Puller], Awaitable[Any]]) -> Any:  # noqa: ANN401 - the step's result
        """Run a step on the engine's loop. Return None if the receiver has finished or its client is closed."""
        if (puller := self._puller) is None or puller.is_finished:
            return None
        puller.check_process()
        try:
            return self._drive(flows.on_engine(lambda _runtime: step(puller)))
        except ClosedError:
            return None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_error: object) -> None:
        self.close()

    def __del__(self) -> None:
        self.stop()


class AsyncReceiver:
    """An async iterator over a topic's messages, from `AsyncTally.receive`. Several tasks may share it.

    It subscribes at `async with` or at the first iteration. Dropping it, as leaving an `async for` loop does, is the
    same as `stop`. Leaving an `async with` block is the same as `close`. Cancelling a wait for a message loses nothing.

    Example:
        async with tally.receive("jobs", group="workers") as messages:
            async for message in messages:
                await run(message.json())
                await message.ack()
    """

    def __init__(self, drive: Callable[[Flow[Any]], Coroutine[Any, Any, Any]], spec: PullSpec) -> None:
        self._drive = drive
        self._spec = spec
        self._puller: Puller | None = None
        self._starting = asyncio.Lock()
        self._is_stopped = False

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> AsyncReceivedMessage:
        began_ns = time.time_ns()
        await self._start()
        # Let outcomes and lease extensions out, even if a message is ready and the loop's body never waits.
        await asyncio.sleep(0)
        if (taken := await self._run(Puller.next)) is None:
            raise StopAsyncIteration
        return _held(AsyncReceivedMessage, taken, self._spec, began_ns)

    def stop(self) -> None:
        """End the loop and release the prefetched messages. See `Receiver.stop`.

        Example:
            asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, messages.stop)
        """
        self._is_stopped = True
        if self._puller is not None:
            self._puller.stop_soon()

    async def close(self) -> None:
        """Stop, fail the attempt of each message that is not settled, and wait until all outcomes are sent.

        Example:
            messages = tally.receive("jobs", group="workers")
            message = await anext(messages)
            await message.ack()
            await messages.close()
        """
        self.stop()
        await self._run(Puller.close)

    aclose = close
    """The name that `contextlib.aclosing` calls."""

    async def _start(self) -> None:
        async with self._starting:
            if self._puller is None and not self._is_stopped:
                spec = self._spec
                self._puller = await self._drive(flows.on_engine(lambda runtime: runtime.pull(spec)))
                if self._is_stopped:
                    self.stop()

    async def _run(self, step: Callable[[Puller], Awaitable[Any]]) -> Any:  # noqa: ANN401 - the step's result
        if (puller := self._puller) is None or puller.is_finished:
            return None
        try:
            return await self._drive(flows.on_engine(lambda _runtime: step(puller)))
        except ClosedError:
            return None

    async def __aenter__(self) -> Self:
        await self._start()
        return self

    async def __aexit__(self, *_error: object) -> None:
        await self.close()

    def __del__(self) -> None:
        self.stop()
