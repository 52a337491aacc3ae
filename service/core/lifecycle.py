"""The lifetime of calls: their deadlines, and the graceful shutdown that rejects new ones and finishes the rest."""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field

from tallymq.service.core.errors import Error, Refused

_deadline: ContextVar[float | None] = ContextVar("deadline", default=None)


@contextmanager
def deadline(seconds: float | None) -> Iterator[None]:
    """State how long the caller waits for the calls within the block, or None if it does not say."""
    token = _deadline.set(None if seconds is None else asyncio.get_running_loop().time() + seconds)
    try:
        yield
    finally:
        _deadline.reset(token)


def time_left_s() -> float | None:
    """Return the time until the current caller's deadline, or None if it has none."""
    until = _deadline.get()
    return None if until is None else until - asyncio.get_running_loop().time()


@dataclass
class Draining:
    """Counts the calls in flight on all fronts. Streams and long polls also wait for `begun`, and end early."""

    begun: asyncio.Event = field(default_factory=asyncio.Event)
    idle: asyncio.Event = field(default_factory=asyncio.Event)
    in_flight: int = 0

    def __post_init__(self) -> None:
        self.idle.set()

    @contextmanager
    def call(self) -> Iterator[None]:
        """Count a call as in flight. Raises Refused SHUTTING_DOWN once draining has begun."""
        self.check()
        self._count(1)
        try:
            yield
        finally:
            self._count(-1)

    def wait_for(self, work: asyncio.Future[None]) -> None:
        """Count background work as in flight until it is done, even if draining has begun."""
        self._count(1)
        work.add_done_callback(lambda _: self._count(-1))

    def _count(self, change: int) -> None:
        self.in_flight += change
        if self.in_flight:
            self.idle.clear()
        else:
            self.idle.set()

    def check(self) -> None:
        """Raise Refused SHUTTING_DOWN once draining has begun."""
        if self.begun.is_set():
            raise Refused(Error.SHUTTING_DOWN)
