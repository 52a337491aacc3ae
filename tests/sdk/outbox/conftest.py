"""Fixtures: relays that use half messages, and relays that stop or die at a chosen point."""

import asyncio
import threading
from collections.abc import Callable, Iterator

import pytest

from tallymq._outbox import schedule
from tallymq._outbox.halves import HalfShipper
from tallymq._outbox.shipping import Support
from tallymq._produce.engine import Engine


@pytest.fixture
def by_halves():
    """Relays take the cluster for one of an earlier version."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Support, "ask", lambda *_: asyncio.sleep(0, False))
        yield


@pytest.fixture
def freeze(monkeypatch):
    """Stop the next frame of a shipment "before" or "after" it is stored. Return the events `frozen` and `thawed`."""
    ship, frozen, thawed = Engine.ship, threading.Event(), threading.Event()

    def at(when):
        async def stopping(*arguments):
            monkeypatch.setattr(Engine, "ship", ship)
            if when == "after":
                await ship(*arguments)
            frozen.set()
            await asyncio.to_thread(thawed.wait)
            if when == "before":
                await ship(*arguments)

        monkeypatch.setattr(Engine, "ship", stopping)
        return frozen, thawed

    yield at
    thawed.set()


@pytest.fixture
def dies(monkeypatch: pytest.MonkeyPatch) -> Iterator[Callable[[str], threading.Event]]:
    """Make each relay die at a given step, as if killed. The event is set when one has."""

    def at(step: str) -> threading.Event:
        reached = threading.Event()

        async def gone(*_: object) -> None:
            reached.set()
            raise asyncio.CancelledError

        monkeypatch.setattr(HalfShipper, step, gone)
        return reached

    yield at
    monkeypatch.undo()


@pytest.fixture
def quick_retries(monkeypatch):
    """Make the shipper try again almost at once."""
    monkeypatch.setattr(schedule, "PAUSE_S", 0.05)
