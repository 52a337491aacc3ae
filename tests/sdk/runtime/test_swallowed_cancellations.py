"""A client closes within its timeout even if application code swallows the cancellation."""

import asyncio
import threading
from contextlib import suppress

import pytest

from tallymq import AsyncTally, Decision, HalfMessage, Message, Tally
from tallymq.memory import Broker
from tests.support.waiting import until, wait_for


async def kept_once() -> None:
    """Wait forever, and swallow the cancellation."""
    with suppress(asyncio.CancelledError):
        await asyncio.get_running_loop().create_future()


async def test_a_worker_ends_although_its_handler_swallows_cancellation() -> None:
    started, before = asyncio.Event(), asyncio.all_tasks()
    with Broker() as broker:
        tally = AsyncTally(broker.url, shutdown_timeout_s=0)

        @tally.consumer("transfers", group="keeping", concurrency=1)
        async def handle(_message: Message) -> None:
            started.set()
            await kept_once()

        await tally.publish("transfers", b"")
        await tally.start()
        async with asyncio.timeout(60):
            await started.wait()
            await tally.close()
        assert asyncio.all_tasks() == before


async def test_a_check_that_swallows_cancellation_is_not_called_again() -> None:
    asked: list[str] = []
    before = asyncio.all_tasks()
    with Broker() as broker:
        tally = AsyncTally(broker.url, group="bank", shutdown_timeout_s=0)

        @tally.check("transfers")
        async def decide(half: HalfMessage) -> Decision:
            asked.append(half.id)
            await kept_once()
            return Decision.COMMIT

        # One frame and one queue, so that a single check covers both halves. The handles are dropped.
        await asyncio.gather(*(tally.prepare("transfers", b"", key="one") for _ in range(2)))
        broker.advance(60)
        async with asyncio.timeout(60):
            await until(lambda: asked)
            await tally.close()
        assert (len(broker.transactions()), len(asked)) == (2, 1)
        assert asyncio.all_tasks() == before


@pytest.mark.long
def test_a_check_that_refuses_to_end_keeps_no_client_open() -> None:
    asked, over = threading.Event(), threading.Event()
    with Broker() as broker:
        tally = Tally(broker.url, group="bank", shutdown_timeout_s=0)

        @tally.check("transfers")
        async def decide(_half: HalfMessage) -> Decision:
            asked.set()
            while not over.is_set():
                await kept_once()
            return Decision.UNKNOWN

        tally.prepare("transfers", b"")
        broker.advance(60)
        assert asked.wait(60)
        closing = threading.Thread(target=tally.close, daemon=True)
        closing.start()
        wait_for("closed", lambda: not closing.is_alive())
