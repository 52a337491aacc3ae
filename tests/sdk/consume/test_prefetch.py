"""A consumer prefetches as much as its handlers can process, and releases the rest."""

import asyncio
import threading

import pytest

from tallymq import AsyncTally, ConfigurationError, Retry, Tally
from tallymq._base.records import queue_of_key
from tallymq._consume import buffer
from tallymq._consume.credit import NODE_RECORDS_MIN, Prefetch
from tallymq._consume.spec import ConsumerSpec
from tests.support.sdk.banks import balance
from tests.support.waiting import until, wait_for

pytestmark = pytest.mark.long

LONG_LEASE_S = 3_600


def prefetch_of(**options):
    return Prefetch(ConsumerSpec("t", "g", print, None, 2, None, 30_000, True, None, **options))


def test_the_default_follows_the_speed_of_the_handler():
    prefetch = prefetch_of()
    assert prefetch.target == 2
    prefetch.observe(0.001)
    assert prefetch.target > prefetch.node_max == NODE_RECORDS_MIN
    prefetch.observe(10)
    assert prefetch.target == 2


def test_an_explicit_prefetch_does_not_change():
    prefetch = prefetch_of(prefetch=5)
    prefetch.observe(0.001)
    assert (prefetch.target, prefetch.node_max) == (5, 5)


@pytest.mark.parametrize(
    "option",
    [{"prefetch": 0}, {"prefetch": 2.5}, {"handler_timeout_s": 0}, {"handler_timeout_s": "5"}, {"abandon_after_s": 1}],
)
def test_a_bad_option_is_named(memory_broker, option):
    with pytest.raises(ConfigurationError, match=next(iter(option))):
        Tally(memory_broker.url).consumer("t", group="g", **option)


async def test_slow_jobs_are_shared_by_consumers_that_start_one_after_another(cluster, topic, monkeypatch):
    monkeypatch.setattr(buffer, "BUFFERED_S_MAX", 3_600)
    begun, finish = [], asyncio.Event()

    async def handle(message):
        begun.append(message.json())
        await finish.wait()

    async with AsyncTally(cluster.url) as first, AsyncTally(cluster.url) as second:
        for number in range(4):
            await first.publish(topic, number, key=str(number))
        for count, tally in ((2, first), (4, second)):
            tally.consumer(topic, group="shared", concurrency=2, lease_s=LONG_LEASE_S)(handle)
            await tally.start()
            await until(lambda count=count: len(begun) == count)
        finish.set()


@pytest.mark.parametrize("order", [None, "key"])
async def test_what_is_buffered_behind_a_stuck_handler_goes_to_another_consumer(cluster, order):
    topic = f"stuck-{order}"
    cluster.create_topic(topic, queue_count=1, order=order)
    stuck, finish, handled = asyncio.Event(), asyncio.Event(), []
    options = {"group": "g", "concurrency": 1, "lease_s": LONG_LEASE_S, "ordered": order, "retry": Retry(1)}
    async with AsyncTally(cluster.url) as first, AsyncTally(cluster.url) as second:

        @first.consumer(topic, prefetch=100, **options)
        async def hang(message):
            stuck.set()
            await finish.wait()

        @second.consumer(topic, **options)
        async def handle(message):
            handled.append((message.json(), message.attempt))

        await first.publish(topic, 0, key="stuck")
        for number in range(1, 7):
            await first.publish(topic, number, key=str(number % 2))
        await first.start()
        await until(stuck.is_set)
        await second.start()
        await until(lambda: len(handled) == 6)
        finish.set()
    assert sorted(handled, key=lambda each: each[0] % 2) == [(number, 1) for number in (2, 4, 6, 1, 3, 5)]


async def test_a_lone_consumer_gets_its_released_messages_back_in_order(memory_broker, monkeypatch):
    monkeypatch.setattr(buffer, "BUFFERED_S_MAX", 0.05)
    memory_broker.create_topic("t", 1)
    finish, handled = asyncio.Event(), []
    async with AsyncTally(memory_broker.url) as tally:

        @tally.consumer("t", group="g", concurrency=1, prefetch=10, retry=Retry(1))
        async def handle(message):
            handled.append((message.json(), message.attempt))
            await finish.wait()

        for number in range(5):
            await tally.publish("t", number)
        await tally.start()
        (consumer,) = tally._runtime._started.values()
        await until(lambda: handled and len(consumer._buffer.held) == 1)
        finish.set()
        await until(lambda: len(handled) == 5)
    assert handled == [(number, 1) for number in range(5)]


async def test_messages_that_are_released_twice_keep_their_order(memory_broker, monkeypatch):
    monkeypatch.setattr(buffer, "BUFFERED_S_MAX", 0.05)
    memory_broker.create_topic("t", 1)
    handled = []
    async with AsyncTally(memory_broker.url) as tally:

        @tally.consumer("t", group="g", concurrency=1, prefetch=20)
        async def handle(message):
            handled.append(message.json())
            if message.json() < 2:
                (consumer,) = tally._runtime._started.values()
                await until(lambda: len(consumer._buffer.held) == 1)
                # From now on the consumer fetches again only part of what it released.
                consumer._buffer.prefetch.target = 4

        for number in range(20):
            await tally.publish("t", number)
        await tally.start()
        await until(lambda: len(handled) == 20)
    assert handled == list(range(20))


async def test_a_slow_batch_that_failed_is_tried_singly_and_not_released(memory_broker, monkeypatch):
    monkeypatch.setattr(buffer, "BUFFERED_S_MAX", 0.01)
    memory_broker.create_topic("t", 1)
    calls = []
    async with AsyncTally(memory_broker.url) as tally:

        @tally.consumer("t", group="g", concurrency=1, batch=5, retry=Retry(1))
        async def handle(messages):
            calls.append(len(messages))
            await asyncio.sleep(0.05)
            if messages[-1].json() == 4:
                raise LookupError

        for number in range(5):
            await tally.publish("t", number)
        await tally.start()
        await until(lambda: memory_broker.dead_letters("t", "g"))
    assert calls == [5, 1, 1, 1, 1, 1]


def test_a_timed_out_call_that_holds_its_inbox_row_blocks_no_worker(memory_broker, path):
    finish = threading.Event()
    with Tally(memory_broker.url, inbox=f"sqlite:///{path}") as tally:
        options = {"concurrency": 1, "handler_timeout_s": 0.05, "retry": Retry(3, "1ms")}
        tally.consumer("t", group="g", **options)(lambda message, db: finish.wait(60))
        tally.publish("t", 1)
        tally.start()
        (letter,) = wait_for("the dead letter", lambda: memory_broker.dead_letters("t", "g"), 30)
        finish.set()
    assert (letter.attempts, "still holds its transaction" in letter.reason) == (3, True)


def test_a_client_that_closes_at_once_strands_nothing(cluster, topic):
    """Its deliveries are still in flight when close() begins."""
    attempts = {}

    def handle(message):
        attempts[message.json()] = message.attempt

    for number in range(8):
        with Tally(cluster.url) as tally:
            tally.consumer(topic, group="brief", lease_s=LONG_LEASE_S)(handle)
            tally.start()
            tally.publish(topic, number)
    with Tally(cluster.url) as tally:
        tally.consumer(topic, group="brief")(handle)
        tally.start()
        wait_for("every message", lambda: len(attempts) == 8)
    assert set(attempts.values()) == {1}


async def test_an_async_handler_that_times_out_is_cancelled_and_its_attempt_fails(memory_broker):
    async with AsyncTally(memory_broker.url) as tally:

        @tally.consumer("t", group="g", handler_timeout_s=0.05, retry=Retry(1))
        async def hang(message):
            await asyncio.Event().wait()

        await tally.publish("t", 1)
        await tally.start()
        await until(lambda: memory_broker.dead_letters("t", "g"))
    assert "handler_timeout_s (0.05 s)" in memory_broker.dead_letters("t", "g")[0].reason


def test_a_blocking_handler_that_times_out_frees_its_worker_and_cannot_commit(memory_broker, path):
    finish, threads = threading.Event(), []
    with Tally(memory_broker.url, inbox=f"sqlite:///{path}") as tally:

        @tally.consumer("t", group="g", concurrency=1, handler_timeout_s=1, retry=Retry(1))
        def credit(message, db):
            threads.append(threading.current_thread())
            db.execute("UPDATE account SET balance = balance + ?", (message.json(),))
            if message.json() == 100:
                finish.wait(60)

        tally.publish("t", 100)
        tally.start()
        wait_for("the dead letter", lambda: memory_broker.dead_letters("t", "g"))
        finish.set()
        threads[0].join(60)
        tally.publish("t", 1)
        memory_broker.wait_until_idle(60)
    assert balance(path) == 1001
    assert threads[0] is not threads[1]


async def test_a_slow_handler_is_warned_about(memory_broker, caplog):
    async with AsyncTally(memory_broker.url) as tally:

        @tally.consumer("t", group="g", lease_s=1)
        async def handle(message):
            await until(lambda: "for longer than lease_s (1 s)" in caplog.text)

        await tally.publish("t", 1)
        await tally.start()
        await until(lambda: "handler_timeout_s" in caplog.text)


async def test_a_lease_that_was_lost_unnoticed_is_warned_about(memory_broker, caplog):
    calls = []
    async with AsyncTally(memory_broker.url) as tally:

        @tally.consumer("t", group="g", concurrency=1)
        async def handle(message):
            calls.append(message.attempt)
            if len(calls) == 1:
                memory_broker.advance(60)

        await tally.publish("t", 1)
        await tally.start()
        await until(lambda: len(calls) == 2)
    assert "was handled after it had lost its lease" in caplog.text
    assert calls == [1, 1]


@pytest.mark.soak
async def test_a_slow_consumer_does_not_release_the_same_queues_for_ever(memory_broker, monkeypatch):
    """Each call outlasts the buffer, so only the first message of each round is handled."""
    monkeypatch.setattr(buffer, "BUFFERED_S_MAX", 0.01)
    memory_broker.create_topic("t", 3)
    keys = {queue_of_key(b"%d" % number, 3): str(number) for number in range(20)}
    queues = []
    async with AsyncTally(memory_broker.url) as tally:

        @tally.consumer("t", group="g", concurrency=1, prefetch=100)
        async def handle(message):
            queues.append(message.queue)
            (consumer,) = tally._runtime._started.values()
            await until(lambda: len(consumer._buffer.held) == 1 and not consumer._buffer.subscription.is_paused)

        for key in list(keys.values()) * 10:
            await tally.publish("t", "backlog", key=key)
        await tally.start()
        await until(lambda: len(queues) >= 4)
    assert set(queues[:4]) == {0, 1, 2}
