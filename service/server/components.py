"""A list of components, which are started in order and stopped in reverse.

If one fails to start, it and those before it are stopped. The ports come first, so that a port in use fails the start
before the data directory is opened. The fronts come last, so that they drain their calls while everything below them
still runs.
"""

from collections.abc import Awaitable, Callable, Coroutine
from contextlib import AsyncExitStack
from dataclasses import dataclass
from typing import Any, Protocol

import structlog

from tallymq.service.core.tasks import Tasks

log = structlog.get_logger("tallymq.service")

_Action = Callable[[], Awaitable[None] | None]


class Component(Protocol):
    """A part of a server. Each of its two methods may be a coroutine."""

    @property
    def start(self) -> _Action:
        """Begin to work."""

    @property
    def stop(self) -> _Action:
        """Release whatever `start` has acquired, even if it failed halfway."""


@dataclass(frozen=True)
class Step:
    """A component made of two functions."""

    start: _Action = lambda: None
    stop: _Action = lambda: None


def in_background(work: Callable[[], Coroutine[Any, Any, None]]) -> Step:
    """Return a component that runs `work` in a task until it is stopped."""
    tasks = Tasks(lambda error: log.error("background task failed", exc_info=error))

    def start() -> None:
        tasks.start(work())

    return Step(start, tasks.cancel)


class Components:
    """A component made of others. It yields to the event loop only where one of them does."""

    def __init__(self, *components: Component) -> None:
        self._components = components
        self._started = AsyncExitStack()

    async def start(self) -> None:
        """Start each in order. If one fails or is cancelled, stop it and those before it."""
        try:
            for each in self._components:
                self._started.push_async_callback(_run, each.stop)
                await _run(each.start)
        except BaseException:
            await self.stop()
            raise

    async def stop(self) -> None:
        """Stop those that run, in reverse order. One that fails does not keep the others running."""
        await self._started.aclose()


async def _run(action: _Action) -> None:
    if (pending := action()) is not None:
        await pending
