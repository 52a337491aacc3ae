"""Pull consumption: settling, the ends of a loop, and what happens to messages that are left behind."""

import asyncio
import copy
import secrets
import threading
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from itertools import islice

import pytest

from tallymq import AsyncTally, ClosedError, ConfigurationError, Retry, Tally, Unavailable, UnknownTopic
from tallymq._consume import puller
from tallymq.memory import Broker
from tests.support.nodes import Cluster
from tests.support.waiting import wait_for

pytestmark = pytest.mark.sample(1, rest="long")

AT_ONCE = Retry(5, "1ms")


@pytest.fixture
def tally(memory_broker):
    with Tally(memory_broker.url) as made:
        made.admin.create_topic("t", queues=1)
        yield made


def fill(tally, count, topic="t", **options):
    for number in range(count):
        tally.publish(topic, number, **options)


def drain(tally, count, topic="t", **options):
    """Acknowledge `count` messages, and return the body and attempt of each."""
    found = []
    for message in tally.receive(topic, group="g", limit=count, **options):
        found.append((message.json(), message.attempt))
        message.ack()
    return found


@pytest.mark.parametrize("where", ["memory_broker", pytest.param("cluster", marks=pytest.mark.long)])
def test_each_outcome_takes_effect_before_the_loop_ends(where, request):
    name = f"t-{secrets.token_hex(6)}"
    with Tally(request.getfixturevalue(where).url) as tally:
        tally.admin.create_topic(name)
        fill(tally, 3, name)
        seen = []
        for message in tally.receive(name, group=name, limit=4):
            seen.append((message.json(), message.attempt))
            if seen[-1] == (0, 1):
                message.nack(delay="1ms")
            elif message.json() == 1:
                message.reject("no")
            message.ack()
        assert sorted(seen) == [(0, 1), (0, 2), (1, 1), (2, 1)]
        status = tally.admin.describe_group(name)
        assert (status.lag, status.dead_letters) == (0, 1)
        assert list(tally.receive(name, group=name, idle_timeout_s=0.05)) == []


@pytest.mark.parametrize("delay", [3_600, timedelta(hours=1), "1h"], ids=str)
def test_a_nack_has_its_delay_and_reason(tally, memory_broker, delay):
    fill(tally, 1)
    with tally.receive("t", group="g", retry=Retry(2, "1ms")) as messages:
        next(messages).nack(delay=delay)
        memory_broker.wait_until_idle()
        memory_broker.advance(3_500)
        assert tally.admin.describe_group("g").queues[0].waiting == 1
        memory_broker.advance(101)
        last = next(messages)
        with pytest.raises(ConfigurationError, match="24 hours"):
            last.nack(delay="2d")
        last.nack(reason="busy")
    assert [(each.attempts, each.reason) for each in memory_broker.dead_letters("t", "g")] == [(2, "busy")]


@pytest.mark.parametrize("how", ["break", "exception", "close", "stop", "client"])
def test_leaving_the_loop_releases_prefetched_messages_without_using_attempts(tally, memory_broker, how):
    fill(tally, 10)
    with Tally(memory_broker.url) as other:
        kept = [other.receive("t", group="g", prefetch=10)]
        with pytest.raises(KeyError) if how == "exception" else threading.Lock():
            for message in kept.pop() if how in ("break", "exception") else kept[0]:
                message.ack()
                if how == "break":
                    break
                if how == "exception":
                    raise KeyError
                other.close() if how == "client" else getattr(kept[0], how)()
        # The release is asynchronous, so a message that was not prefetched may come first.
        assert sorted(drain(tally, 9)) == [(number, 1) for number in range(1, 10)]


@pytest.mark.parametrize("how", ["dropped", "closed", "client closed", "overdue"])
def test_a_message_that_is_not_settled_fails_its_attempt(tally, memory_broker, how, caplog):
    fill(tally, 1)
    with Tally(memory_broker.url) as other:
        messages = other.receive("t", group="g", limit=1, retry=Retry(1), hold_s=0.01 if how == "overdue" else 600)
        message = next(messages)
        if how == "dropped":
            del message
        elif how != "overdue":
            (messages if how == "closed" else other).close()
            with pytest.raises(ClosedError, match="gone back"):
                message.ack()
        (letter,) = wait_for("the dead letter", lambda: memory_broker.dead_letters("t", "g"))
    assert ("hold_s" if how == "overdue" else "without ack()") in letter.reason
    assert letter.reason in caplog.text


def test_messages_can_be_collected_and_settled_after_the_loop(tally, memory_broker):
    fill(tally, 100)
    batch = list(tally.receive("t", group="g", limit=100))
    with pytest.raises(ConfigurationError, match="copy"):
        copy.deepcopy(batch[0]).ack()
    for message in batch:
        message.ack()
    memory_broker.wait_until_idle()
    assert tally.admin.describe_group("g").lag == 0


def test_the_number_of_held_messages_is_limited(tally, monkeypatch):
    monkeypatch.setattr(puller, "HELD_MAX", 2)
    fill(tally, 3)
    with tally.receive("t", group="g") as messages:
        held = list(islice(messages, 2))
        with pytest.raises(ConfigurationError, match="holds 2"):
            next(messages)
        held[0].ack()
        assert next(messages).json() == 2


@pytest.mark.parametrize("ordered", [None, "key"])
def test_a_key_waits_for_its_held_message_and_for_its_retry(tally, ordered):
    tally.admin.create_topic("keyed", order="key")
    fill(tally, 3, "keyed", key="k")
    (first,) = tally.receive("keyed", group="g", ordered=ordered, retry=AT_ONCE, prefetch=8, idle_timeout_s=0.05)
    assert list(tally.receive("keyed", group="g", idle_timeout_s=0.05)) == []
    first.nack()
    assert drain(tally, 3, "keyed", ordered=ordered) == [(0, 2), (1, 1), (2, 1)]


def test_a_suspect_uses_its_attempt_only_if_the_program_got_it(tally, memory_broker):
    fill(tally, 2)
    held = []
    for _ in range(2):
        held += tally.receive("t", group="g", limit=1, retry=Retry(1))
        memory_broker.advance(31)
    assert [each.message.json() for each in memory_broker.dead_letters("t", "g")] == [0]
    assert drain(tally, 1) == [(1, 1)]


def test_threads_share_a_receiver_and_its_limit(tally):
    fill(tally, 50)
    messages = tally.receive("t", group="g", limit=40)
    with ThreadPoolExecutor(4) as pool:
        parts = list(pool.map(lambda _: [(each.json(), each.ack())[0] for each in messages], range(4)))
    assert sorted(number for part in parts for number in part) == [*range(40)]


def test_an_outage_is_not_mistaken_for_an_empty_topic(memory_broker):
    with Tally(memory_broker.url, timeout_s=0.2) as tally:
        messages = tally.receive("t", group="g", idle_timeout_s=0.01)
        with memory_broker.unreachable(), pytest.raises(Unavailable):
            next(messages)


def test_a_loop_gets_nothing_while_its_group_is_paused(tally):
    fill(tally, 1)
    tally.admin.create_group("g", paused=True)
    assert drain(tally, 1, idle_timeout_s=0.05) == []
    tally.admin.update_group("g", paused=False)
    assert drain(tally, 1) == [(0, 1)]


def test_start_at_latest_counts_from_the_call(tally):
    tally.publish("t", "old")
    with tally.receive("t", group="g", start_at="latest") as messages:
        tally.publish("t", "new")
        assert next(messages).text() == "new"


def test_mistakes_are_reported_at_the_call():
    with Broker(make_topics=False) as broker, Tally(broker.url) as tally:
        for name, value in {"limit": 0, "idle_timeout_s": "5s", "hold_s": 0, "lease_s": 0, "start_at": "x"}.items():
            with pytest.raises(ConfigurationError, match=name):
                tally.receive("t", group="g", **{name: value})
        with pytest.raises(TypeError, match="concurrency"):
            tally.receive("t", group="g", concurrency=2)
        with pytest.raises(UnknownTopic):
            tally.receive("t", group="g")


async def test_an_async_loop_survives_cancellation_and_releases_on_break(memory_broker):
    async with AsyncTally(memory_broker.url) as tally:
        await tally.admin.create_topic("t", queues=1)
        async with tally.receive("t", group="g") as messages:
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(anext(messages), 0.02)
            await asyncio.gather(*(tally.publish("t", number) for number in range(5)))
            await (await anext(messages)).ack()
        async for message in tally.receive("t", group="g", prefetch=5):
            message.ack()
            break
        rest = [message async for message in tally.receive("t", group="g", limit=3)]
        assert sorted((each.json(), each.attempt) for each in rest) == [(2, 1), (3, 1), (4, 1)]
        waiting = asyncio.ensure_future(anext(tally.receive("t", group="g"), "ended"))
        await asyncio.wait([waiting], timeout=0.02)
    assert await waiting == "ended"


@pytest.mark.long
def test_a_held_message_outlives_its_lease(cluster, topic):
    with Tally(cluster.url) as tally:
        fill(tally, 1, topic)
        (message,) = tally.receive(topic, group="g", limit=1, lease_s=2)
        assert list(tally.receive(topic, group="g", idle_timeout_s=4)) == []
        message.ack()


@pytest.mark.soak
def test_a_loop_keeps_key_order_while_a_leader_dies(tmp_path):
    with Cluster.create(tmp_path) as cluster:
        cluster.start()
        with Tally(cluster.url, timeout_s=120) as tally:
            tally.admin.create_topic("t", order="key")
            for number in range(120):
                tally.publish("t", number, key=str(number % 6))
            seen = {}
            for message in tally.receive("t", group="g", ordered="key", lease_s=5):
                if not seen:
                    cluster.node(tally.admin.describe_topic("t").queues[message.queue].leader).kill()
                seen.setdefault(message.json())
                message.ack()
                if len(seen) == 120:
                    break
            assert sorted(seen, key=lambda number: number % 6) == sorted(range(120), key=lambda number: number % 6)
            wait_for("no lag", lambda: not tally.admin.describe_group("g").lag)


def test_a_released_message_comes_again_with_its_attempt(tally):
    fill(tally, 1)
    with tally.receive("t", group="g", retry=Retry(1, "1h"), hold_s=None) as messages:
        next(messages).release()
        again = next(messages)
        assert (again.json(), again.attempt, again.is_suspect) == (0, 1, False)
        again.ack()


def test_a_message_of_a_key_ordered_topic_cannot_be_released(tally):
    tally.admin.create_topic("ordered", order="key")
    fill(tally, 1, "ordered", key="a")
    with tally.receive("ordered", group="g") as messages:
        message = next(messages)
        with pytest.raises(ConfigurationError, match="key-ordered"):
            message.release()
        message.ack()
