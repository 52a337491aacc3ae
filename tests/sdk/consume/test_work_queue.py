"""A consumer's work queue keeps each key in order, and no key blocks another."""

import asyncio
import threading
from collections.abc import Sequence
from types import SimpleNamespace
from typing import Any, cast

import pytest

from tallymq import Message, Tally
from tallymq._consume.received import Work
from tallymq._consume.work_queue import WorkQueue
from tallymq.memory import Broker
from tests.support.waiting import wait_for

KEYS = 40
EACH = 20


@pytest.mark.long
@pytest.mark.parametrize("batch", [0, 5])
def test_a_handler_that_hangs_holds_up_its_own_key_alone(batch: int) -> None:
    """The handler blocks without a timeout, and more messages arrive than are held at a time."""
    seen: dict[str, list[int]] = {}
    hangs, may_end = threading.Event(), threading.Event()

    def handle(messages: Message | list[Message]) -> None:
        for message in messages if isinstance(messages, list) else [messages]:
            if message.key == "hangs":
                hangs.set()
                may_end.wait()
            seen.setdefault(message.key, []).append(message.json())

    with Broker() as place, Tally(place.url) as tally:
        place.create_topic("t", 1, order="key")
        tally.consumer("t", group="g", ordered="key", concurrency=2, batch=batch)(handle)
        tally.start()
        try:
            tally.publish("t", 0, key="hangs")
            assert hangs.wait(60)
            for number in range(EACH):
                for key in range(KEYS):
                    tally.publish("t", number, key=str(key))
            wait_for("all others", lambda: sum(map(len, seen.values())) == KEYS * EACH)
        finally:
            may_end.set()
        wait_for("all", lambda: len(seen) == KEYS + 1)
    assert all(numbers == sorted(numbers) for numbers in seen.values())


def work(key: int, size: int = 1) -> Work:
    return cast("Work", SimpleNamespace(message=SimpleNamespace(key_hash=key), plain_size=size))


def keys_of(works: Sequence[Work]) -> list[int]:
    return [each.message.key_hash for each in works]


async def take(queue: WorkQueue, count_max: int, bytes_max: int = 100) -> list[Work]:
    return await asyncio.wait_for(queue.take(count_max, bytes_max), 30)


async def woken(workers: int, messages: int) -> list[asyncio.Task[list[Work]]]:
    """Return workers that were waiting when all these messages arrived at once, and have not resumed yet."""
    queue = WorkQueue(by_key=False)
    waiting = [asyncio.create_task(queue.take(9, 100)) for _ in range(workers)]
    await asyncio.sleep(0)
    for _ in range(messages):
        queue.put(work(0))
    return waiting


async def test_a_message_waits_while_a_worker_holds_its_key() -> None:
    queue = WorkQueue(by_key=True)
    for key in (1, 1, 2, 0, 0, 1):
        queue.put(work(key))
    first = await take(queue, 2)
    assert keys_of(first) == [1, 1]
    second = await take(queue, 9)
    assert keys_of(second) == [2, 0, 0]
    waiting = asyncio.create_task(take(queue, 9))
    await asyncio.sleep(0)
    queue.done(second)
    await asyncio.sleep(0)
    assert not waiting.done()
    queue.done(first)
    assert keys_of(await waiting) == [1]


async def test_batches_are_limited_in_size_and_the_rest_keeps_its_order() -> None:
    queue = WorkQueue(by_key=True)
    for key, size in ((1, 200), (1, 60), (1, 60), (2, 40), (2, 1)):
        queue.put(work(key, size))
    sizes: list[Any] = []
    while len(sizes) < 4:
        works = await take(queue, 9)
        sizes.append([each.plain_size for each in works])
        queue.done(works)
    assert sizes == [[200], [40, 1], [60], [60]]


async def test_a_waiting_worker_gets_what_another_worker_left() -> None:
    """Two workers wait. The first already has a message, and must not take the one meant for the second."""
    waiting = await woken(workers=2, messages=2)
    done, _ = await asyncio.wait(waiting, timeout=30)
    assert [len(each.result()) for each in done] == [1, 1]


async def test_a_burst_is_shared_among_waiting_workers() -> None:
    """Workers take batches, not single messages, because a batch of any size costs one database transaction."""
    waiting = await woken(workers=3, messages=11)
    await asyncio.wait(waiting, timeout=30)
    assert [len(each.result()) for each in waiting] == [3, 4, 4]


async def test_work_for_an_exiting_worker_goes_to_the_next() -> None:
    waiting = await woken(workers=3, messages=2)
    waiting[0].cancel()
    done, _ = await asyncio.wait(waiting, timeout=30)
    assert [len(each.result()) for each in waiting if each in done and not each.cancelled()] == [1, 1]
