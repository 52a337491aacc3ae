"""The client's calls, written as flows: generators that both the blocking and the async client can run.

The engine is the part of the client that talks to the nodes, and it runs on one event loop. A flow yields an
`EngineCall` for each step that must run on that loop. `_base.flows` explains how flows are run.
"""

import asyncio
import copy
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import partial
from typing import Any

from tallymq._base import tracing
from tallymq._base.flows import Flow, Request
from tallymq._base.records import Outgoing
from tallymq._produce.batcher import HalfHandle
from tallymq._produce.ownership import Ownership
from tallymq._runtime.runtime import Runtime
from tallymq.exceptions import ClosedError, TallyError
from tallymq.types import Receipt


@dataclass(frozen=True, slots=True)
class EngineCall(Request):
    """A call to run on the engine's loop."""

    run: Callable[[Runtime], Any]
    """The function to call. It returns an awaitable, unless `is_notice` is set."""
    is_notice: bool = False
    """Whether the call only notifies the engine: `run` is a plain function, and a caller on another thread does not
    wait for it. Calls that are made later still start after this call.
    """
    is_needed: Callable[[Runtime], bool] | None = None
    """A thread-safe test. If it returns False, a caller on another thread skips the call and the thread switch."""
    can_wait: Callable[[Runtime], bool] | None = None
    """A thread-safe test. If it returns True, the call is queued without waking the loop. See `Mailbox`."""

    def on(self, runtime: Runtime) -> Any:  # noqa: ANN401 - the result of `run`
        """Start the call on the loop. Raises ClosedError, since a closed engine would retry until the timeout."""
        _require_open(runtime)
        return self.run(runtime)

    def from_thread(self, runtime: Runtime) -> object:
        """Make the call from another thread, and block for its result unless it is a notice. Raises ClosedError."""
        mailbox = runtime.cluster.mailbox
        if not runtime.cluster.settings.transport.lingers:
            _require_open(runtime)
            return mailbox.call(self._run_and_send(runtime))
        if self.is_needed is not None and not self.is_needed(runtime):
            return None
        _require_open(runtime)
        can_wait = None if self.can_wait is None else partial(self.can_wait, runtime)
        if not self.is_notice:
            return mailbox.call(self.run(runtime), can_wait)
        mailbox.post(partial(self.run, runtime), can_wait)
        return None

    async def _run_and_send(self, runtime: Runtime) -> object:
        """Run the call, then let the loop write the frames that the call has queued, before the caller continues."""
        result = self.run(runtime) if self.is_notice else await self.run(runtime)
        await asyncio.sleep(0)
        return result


def _require_open(runtime: Runtime) -> None:
    if runtime.engine.closed:
        raise ClosedError("The client is closed.")


OPEN = EngineCall(lambda _runtime: asyncio.sleep(0), is_needed=lambda _runtime: False)
"""A call that does nothing. Yielding it makes sure that the client's runtime is open."""


def on_engine[Result](run: Callable[[Runtime], Awaitable[Result]]) -> Flow[Result]:
    """Run one coroutine on the engine's loop."""
    result: Result = yield EngineCall(run)
    return result


def topic_exists(topic: str) -> Flow[None]:
    """Tell the outbox shipper, if the client has one, to retry rows that committed before their topic existed."""
    yield EngineCall(lambda runtime: runtime.retry_topic(topic))


@tracing.flow("publish")
def publish(message: Outgoing, timeout_s: float) -> Flow[Receipt]:
    """Store a message that is visible at once."""
    receipt: Receipt = yield EngineCall(
        lambda runtime: runtime.engine.publish(message, timeout_s),
        can_wait=lambda runtime: runtime.engine.would_queue("publish", message),
    )
    return receipt


@tracing.flow("prepare")
def prepare(message: Outgoing, timeout_s: float, ownership: Ownership) -> Flow[HalfHandle]:
    """Store a half message that the caller will decide. No check decides it while `ownership` lasts."""
    try:
        handle: HalfHandle = yield EngineCall(
            lambda runtime: runtime.engine.with_breaker(partial(runtime.prepare_owned, message, timeout_s, ownership)),
            can_wait=lambda runtime: runtime.engine.would_queue("prepare", message),
        )
    except BaseException:
        ownership.is_released = True
        raise
    return handle


@tracing.flow("decide")
def decide(handle: HalfHandle, commit: bool, timeout_s: float) -> Flow[None]:
    """Decide a half message."""

    async def attempt(runtime: Runtime) -> TallyError | None:
        try:
            await runtime.engine.decide(handle, commit, timeout_s)
        except TallyError as error:
            return error.with_traceback(None)
        return None

    if (failure := (yield EngineCall(attempt))) is not None:
        # Raise a copy, because futures and frames refer to the original error. Raising the original would create a
        # reference cycle with the caller's stack frames. The cycle would keep a dropped `Half` alive, and no check
        # could decide its message.
        raise copy.copy(failure)
