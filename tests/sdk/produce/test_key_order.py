"""Concurrent publishes of one key are stored in call order, whatever is retried or has to wait."""

import asyncio

import pytest

from tallymq import AsyncTally, Unavailable
from tallymq._produce import batcher, engine
from tallymq._transport import leaders, routes
from tallymq._transport.errors import StreamCut
from tallymq.exceptions import refusal_error
from tests.support.sdk.fake_nodes import PATIENCE_S, Refusing
from tests.support.waiting import until


def start(tally, numbers, key="one", **options):
    return [asyncio.create_task(tally.publish("a", str(number), key=key, **options)) for number in numbers]


async def offsets(tasks):
    return [receipt.offset for receipt in await asyncio.gather(*tasks)]


@pytest.mark.parametrize("error", ["NOT_LEADER", "OUTCOME_UNKNOWN", "TOPIC_NOT_READY"])
async def test_a_later_frame_does_not_overtake_one_that_is_retried(broker, monkeypatch, error):
    monkeypatch.setattr(batcher, "BYTES_MAX", 1)
    async with AsyncTally(broker.url, timeout_s=PATIENCE_S) as tally:
        await tally.publish("a", "0")
        Refusing(broker, error).names[:] = [error]
        assert await offsets(start(tally, range(1, 6))) == [1, 2, 3, 4, 5]


async def test_the_parts_of_a_split_frame_keep_their_order(broker, monkeypatch):
    """A proxy refuses the whole frame, and then cuts the stream before the first part has reached the node."""
    failures = [StreamCut("The stream was reset."), refusal_error("BATCH_TOO_LARGE")]

    async def through_proxy(frame):
        if failures:
            raise failures.pop()
        await frame.deliver()

    pauses = [0.1]
    broker.on_frame = through_proxy
    monkeypatch.setattr(leaders, "backoff_s", lambda *_limits: pauses.pop() if pauses else 0)
    async with AsyncTally(broker.url, timeout_s=PATIENCE_S) as tally:
        await tally._runtime.engine.routes.queue_shards("a", asyncio.get_running_loop().time() + PATIENCE_S)
        assert await offsets(start(tally, range(5))) == [0, 1, 2, 3, 4]
    assert not failures


async def test_frames_without_a_common_key_are_still_pipelined(broker, monkeypatch):
    monkeypatch.setattr(batcher, "BYTES_MAX", 1)
    async with AsyncTally(broker.url, timeout_s=PATIENCE_S) as tally:
        await tally.publish("a", "0")
        refusing = Refusing(broker, "TOPIC_NOT_READY")
        refusing.held = held = []
        tasks = [*start(tally, [1, 2], key=""), *start(tally, [3], key="one"), *start(tally, [4], key="two")]
        await until(lambda: len(held) == 4)
        refusing.names.clear()
        for reply in held:
            reply()
        assert sorted(await offsets(tasks)) == [1, 2, 3, 4]


@pytest.fixture
def late_route(broker, monkeypatch):
    """The first route lookup fails, and its first caller backs off for longer than the others."""
    pauses = [0.3]

    async def fail_once(method):
        if method == "Route":
            broker.on_call = None
            raise Unavailable("No node answered.")

    broker.on_call = fail_once
    monkeypatch.setattr(routes, "backoff_s", lambda *_limits: pauses.pop() if pauses else 0)


@pytest.mark.usefixtures("late_route")
async def test_messages_that_wait_for_a_route_keep_their_order(broker):
    async with AsyncTally(broker.url, timeout_s=PATIENCE_S) as tally:
        tasks = start(tally, range(3))
        await until(lambda: "a" in tally._runtime.engine.routes.topics)
        tasks += start(tally, [3])
        assert await offsets(tasks) == [0, 1, 2, 3]


async def test_a_message_that_waits_for_space_is_not_overtaken(broker, monkeypatch):
    monkeypatch.setattr(engine, "HELD_ITEMS_MAX", 1)
    async with AsyncTally(broker.url, timeout_s=PATIENCE_S) as tally:
        await tally.publish("b", "other")
        await tally.publish("a", "0")

        async def twice():
            await tally.publish("a", "1", key="one")
            await tally.publish("a", "3", key="one")

        await asyncio.gather(asyncio.create_task(twice()), *start(tally, [2]))
    assert [message.text() for message in broker.messages("a")] == ["0", "1", "2", "3"]


async def test_a_message_behind_a_waiting_one_keeps_its_own_timeout(broker, monkeypatch):
    monkeypatch.setattr(engine, "HELD_ITEMS_MAX", 1)
    async with AsyncTally(broker.url, timeout_s=PATIENCE_S) as tally:
        await tally.publish("a", "0")
        refusing = Refusing(broker, "TOPIC_NOT_READY")
        patient, (hasty,) = start(tally, [1, 2]), start(tally, [3], timeout_s=0.05)
        with pytest.raises(Unavailable, match="earlier message"):
            await hasty
        refusing.names.clear()
        assert await offsets(patient) == [1, 2]
