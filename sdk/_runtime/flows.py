"""The flows of the client's calls. They yield an `EngineCall` for what must run on the engine's loop."""

from __future__ import annotations

import asyncio
import copy
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import partial
from typing import Any, TypeVar

from tallymq._base import tracing
from tallymq._base.flows import Flow, Request
from tallymq._base.records import Outgoing
from tallymq._produce.batcher import HalfHandle
from tallymq._produce.claims import Claim
from tallymq._runtime.runtime import Runtime
from tallymq.exceptions import ClosedError, TallyError
from tallymq.types import Receipt

Result = TypeVar("Result")


@dataclass(frozen=True, slots=True)
class EngineCall(Request):
    """A call to run on the engine's loop."""

    run: Callable[[Runtime], Any]
    """Returns an awaitable, unless the call is a notice."""
    is_notice: bool = False
    """Whether `run` is a plain function that another thread need not wait for. Later calls still start after it."""
    is_needed: Callable[[Runtime], bool] | None = None
    """A thread-safe test that lets a caller on another thread skip the call, and the switch to the loop."""
    can_wait: Callable[[Runtime], bool] | None = None
    """A thread-safe test that lets a caller on another thread leave the loop asleep. See `Mailbox`."""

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
        """Let the loop write the frames that the call has queued before its caller continues."""
        result = self.run(runtime) if self.is_notice else await self.run(runtime)
        await asyncio.sleep(0)
        return result


def _require_open(runtime: Runtime) -> None:
    if runtime.engine.closed:
        raise ClosedError("The client is closed.")


OPEN = EngineCall(lambda _runtime: asyncio.sleep(0), is_needed=lambda _runtime: False)
"""Only makes sure that the runtime is open."""


def on_engine(run: Callable[[Runtime], Awaitable[Result]]) -> Flow[Result]:
    """Run one coroutine on the engine's loop."""
    result: Result = yield EngineCall(run)
    return result


def topic_exists(topic: str) -> Flow[None]:
    """Have the relay, if there is one, ship the rows that were committed before their topic was created."""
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
def prepare(message: Outgoing, timeout_s: float, claim: Claim) -> Flow[HalfHandle]:
    """Store a half message that the caller will decide. No check decides it while `claim` is alive."""
    handle: HalfHandle = yield EngineCall(
        lambda runtime: runtime.prepare_claimed(message, timeout_s, claim),
        can_wait=lambda runtime: runtime.engine.would_queue("prepare", message),
    )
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
        # Futures and frames refer to the original. Raising it would make a cycle with the caller's frames, which would
        # keep a dropped `Half` from its check.
        raise copy.copy(failure)
