"""The flows of the client's calls. They yield an `EngineCall` for what must run on the engine's loop."""

from __future__ import annotations

import asyncio
import copy
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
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

    run: Callable[[Runtime], Awaitable[Any]]
    is_notice: bool = False
    """Whether a caller on another thread may go on without waiting. Later calls still start after this one."""
    is_needed: Callable[[Runtime], bool] | None = None
    """A thread-safe test that lets a caller on another thread skip the call, and the switch to the loop."""

    def on(self, runtime: Runtime) -> Awaitable[Any]:
        """Start the call. Raises ClosedError, since a closed engine would retry until the timeout."""
        if runtime.engine.closed:
            raise ClosedError("The client is closed.")
        return self.run(runtime)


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
    receipt: Receipt = yield EngineCall(lambda runtime: runtime.engine.publish(message, timeout_s))
    return receipt


@tracing.flow("prepare")
def prepare(message: Outgoing, timeout_s: float, claim: Claim) -> Flow[HalfHandle]:
    """Store a half message that the caller will decide. No check decides it while `claim` is alive."""
    handle: HalfHandle = yield EngineCall(lambda runtime: runtime.prepare_claimed(message, timeout_s, claim))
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
