"""Fixtures: shippers that stop at a chosen point, or retry quickly."""

import asyncio
import threading

import pytest

from tallymq._outbox import schedule
from tallymq._produce.engine import Engine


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
def quick_retries(monkeypatch):
    """Make the shipper try again almost at once."""
    monkeypatch.setattr(schedule, "PAUSE_S", 0.05)
