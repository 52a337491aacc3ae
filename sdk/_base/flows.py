"""Flows: logic that is written once, as a generator, and runs in blocking and in async code.

A flow makes a call and yields whatever the call returned. In async code that is an awaitable: the runner awaits it, and
resumes the flow with the result or the exception. In blocking code the call has already finished, and the flow gets the
yielded value back. So `rows = yield adapter.execute(...)` works with both kinds of driver. A flow may also yield a
`Request`, which the runner passes to its `serve` function.
"""

import inspect
from collections.abc import Callable, Generator
from typing import Any, cast

type Flow[Result] = Generator[object, Any, Result]
Serve = Callable[[Any], object]


class Request:
    """A call that the flow cannot make itself, because only the runner knows how to reach the engine's loop."""

    __slots__ = ()


def run[Result](flow: Flow[Result], serve: Serve | None = None, interruption: BaseException | None = None) -> Result:
    """Run a flow whose calls block.

    A signal handler may raise between two steps. The flow gets that exception too, so that it can clean up.
    """
    try:
        pending = next(flow) if interruption is None else flow.throw(interruption)
        while True:
            try:
                result = serve(pending) if serve and isinstance(pending, Request) else pending
            except BaseException as error:  # noqa: BLE001 - the flow handles it
                pending = flow.throw(error)
            else:
                pending = flow.send(result)
    except StopIteration as stop:
        return cast("Result", stop.value)
    except BaseException as error:
        if not getattr(flow, "gi_suspended", False):
            raise
        return run(flow, serve, error)


async def run_async[Result](flow: Flow[Result], serve: Serve | None = None) -> Result:
    """Run a flow whose calls may return awaitables."""
    try:
        pending = next(flow)
        while True:
            try:
                result = serve(pending) if serve and isinstance(pending, Request) else pending
                if inspect.isawaitable(result):
                    result = await result
            except BaseException as error:  # noqa: BLE001 - the flow handles it
                pending = flow.throw(error)
            else:
                pending = flow.send(result)
    except StopIteration as stop:
        return cast("Result", stop.value)
