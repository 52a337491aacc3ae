"""Pauses, rates and lag through the SDK, on a node and in memory."""

import asyncio
from datetime import timedelta

import pytest

from tallymq import AsyncTally, ConfigurationError, Tally, exceptions
from tallymq.memory import Broker
from tests.support.waiting import wait_for


@pytest.fixture
def impatient(monkeypatch):
    """A generous timeout that still leaves no time for a retry."""
    for module in ("batcher", "dispatch"):
        monkeypatch.setattr(f"tallymq._produce.{module}.RETRY_MARGIN_S", 30)
    return 30


async def test_a_paused_topic_accepts_decisions_and_holds_up_no_other(url, unique_name, impatient):
    async with AsyncTally(url, group=unique_name, timeout_s=120) as tally:
        for topic in (unique_name, f"{unique_name}-other"):
            await tally.admin.create_topic(topic, queues=1, topic_class="bulk")
        half = await tally.prepare(unique_name, "prepared before")
        topic = await tally.admin.update_topic(unique_name, paused=True, topic_class="normal", max_rate=500)
        assert (topic.paused, topic.topic_class, topic.max_rate) == (True, "normal", 500)
        waiting = asyncio.ensure_future(tally.publish(unique_name, "waits"))
        await asyncio.gather(tally.publish(f"{unique_name}-other", "x"), half.commit())
        for options in ({}, {"request_id": "once"}):
            with pytest.raises(exceptions.TopicPaused) as caught:
                await tally.publish(unique_name, "gives up", timeout_s=impatient, **options)
            assert (caught.value.definite, caught.value.retryable, caught.value.retry_after_s) == (True, True, 1)
        await tally.admin.update_topic(unique_name, paused=False)
        assert (await waiting).offset == 1


def test_lag_is_reported_in_messages_bytes_and_time(url, unique_name):
    with Tally(url) as tally:
        tally.admin.create_topic(unique_name, queues=1)
        for _ in range(4):
            tally.publish(unique_name, b"x" * 1_000)
        for _unfinished in tally.receive(unique_name, group=unique_name):
            break
        lag = wait_for(
            "a trend", lambda: (lag := tally.admin.describe_group(unique_name).lags[unique_name]).not_draining and lag
        )
        assert (lag.messages, lag.size_bytes // 1_000, lag.time_to_drain) == (4, 4, None)
        assert lag.age >= timedelta(seconds=1)


def test_rates_in_memory_follow_the_brokers_clock(impatient):
    with Broker() as broker, Tally(broker.url) as tally:
        tally.admin.create_topic("t", queues=1)
        assert tally.admin.create_group("g", max_rate=1).options.max_rate == 1
        for _ in range(50):
            tally.publish("t", "x")
        seen = []
        tally.consumer("t", group="g")(seen.append)
        tally.start()
        wait_for("two", lambda: len(seen) >= 2)
        assert len(seen) < 50
        tally.admin.update_group("g", max_rate=0)
        wait_for("all", lambda: len(seen) == 50)
        tally.admin.update_topic("t", max_rate=1)
        with pytest.raises(exceptions.TopicThrottled):  # noqa: PT012 - the first ones pass
            for _ in range(50):
                tally.publish("t", "x", timeout_s=impatient)
        broker.advance(2)
        with Tally(broker.url) as other:
            other.publish("t", "x", timeout_s=impatient)


@pytest.mark.parametrize("option", [{"max_rate": -1}, {"max_rate": 0.5}, {"topic_class": "Bulk"}, {"paused": "no"}])
def test_a_bad_limit_is_rejected(option):
    with Broker() as broker, Tally(broker.url) as tally, pytest.raises(ConfigurationError, match=next(iter(option))):
        tally.admin.update_topic("t", **option)
