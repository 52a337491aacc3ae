"""Graceful shutdown: a draining node rejects new calls and finishes those in flight."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field

from tallymq.service.core.errors import Refused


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
        self.in_flight += 1
        self.idle.clear()
        try:
            yield
        finally:
            self.in_flight -= 1
            if self.in_flight == 0:
                self.idle.set()

    def check(self) -> None:
        """Raise Refused SHUTTING_DOWN once draining has begun."""
        if self.begun.is_set():
            raise Refused("SHUTTING_DOWN")
