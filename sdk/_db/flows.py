"""Runs database logic that is written once, as a generator, on a blocking or an async connection.

A flow calls the driver and yields what the call returned. On an async connection that is awaited, and the flow gets the
result or the exception. On a blocking connection the call has already finished, and the flow gets its value back.
"""

from __future__ import annotations

import asyncio
import inspect
import time
from collections.abc import Callable, Generator
from dataclasses import dataclass
from typing import Any, TypeVar, cast

from tallymq._db.adapter import Adapter, drive, drive_async
from tallymq._db.sources import Source
from tallymq._db.steps import Rows, Statement

Result = TypeVar("Result")
Flow = Generator[object, Any, Result]


def run(flow: Flow[Result]) -> Result:
    """Run a flow whose calls block."""
    result = None
    try:
        while True:
            result = flow.send(result)
    except StopIteration as stop:
        return cast("Result", stop.value)


async def run_async(flow: Flow[Result]) -> Result:
    """Run a flow whose calls may return awaitables."""
    try:
        pending = next(flow)
        while True:
            try:
                result = await pending if inspect.isawaitable(pending) else pending
            except BaseException as error:  # noqa: BLE001 - the flow handles it
                pending = flow.throw(error)
            else:
                pending = flow.send(result)
    except StopIteration as stop:
        return cast("Result", stop.value)


@dataclass(frozen=True, slots=True)
class Calls:
    """The calls that differ between blocking and async connections. A flow yields their results."""

    is_async: bool
    open: Callable[[Source], object]
    """Gives an adapter and a connection."""
    drive: Callable[[Adapter, Any, Generator[Statement, Rows, Any]], object]
    sleep: Callable[[float], object]
    finish: Callable[[Flow[Any]], object]
    """Runs another flow to its end, even if the task is cancelled meanwhile."""


BLOCKING = Calls(False, Source.open_blocking, drive, time.sleep, run)
ASYNC = Calls(True, Source.open_async, drive_async, asyncio.sleep, lambda flow: asyncio.shield(run_async(flow)))
