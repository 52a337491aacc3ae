"""Filters and broadcast through the SDK, on the in-memory broker."""

from datetime import UTC, datetime, timedelta

import pytest

from tallymq import AsyncTally, ConfigurationError, FilterConflict, IllegalFilter, Retry, Tally
from tallymq.memory import Broker
from tests.support.waiting import wait_for


@pytest.fixture
def broker():
    with Broker(make_topics=False) as made:
        made.create_topic("orders", 2)
        yield made


@pytest.fixture
def tally(broker):
    with Tally(broker.url) as client:
        yield client


def publish(tally, numbers):
    for number in numbers:
        tally.publish("orders", str(number), key=str(number), tag="abc"[number % 3], headers={"n": str(number)})


def drain(receiver):
    found = []
    for message in receiver:
        found.append(int(message.body))
        message.ack()
    return sorted(found)


def test_a_group_gets_what_matches_and_the_rest_counts_as_done(tally):
    publish(tally, range(12))
    assert drain(tally.receive("orders", group="g", tags="a || b", where="n > 6", idle_timeout_s=0.1)) == [7, 9, 10]
    assert tally.admin.describe_group("g").lag == 0


def test_a_consumer_without_a_filter_gets_an_operators_and_one_with_another_is_refused(tally):
    tally.admin.create_group("g")
    assert tally.admin.update_group("g", topic="orders", tags="c").topic_options["orders"].tags == "c"
    publish(tally, range(6))
    assert drain(tally.receive("orders", group="g", idle_timeout_s=0.1)) == [2, 5]
    publish(tally, range(6, 9))
    for other in ("*", "a || c"):
        with pytest.raises(FilterConflict, match=r"(?s)An operator has set another filter.*has tags c"):
            tally.receive("orders", group="g", tags=other)
    assert drain(tally.receive("orders", group="g", tags="c", limit=1)) == [8]
    assert tally.admin.describe_group("g").group.filter_setters == {"orders": "operator"}


def test_a_filter_that_was_removed_from_the_code_skips_nothing(tally):
    publish(tally, range(3))
    assert drain(tally.receive("orders", group="g", tags="c", limit=1)) == [2]
    publish(tally, range(3, 6))
    assert {3, 4, 5} <= {*drain(tally.receive("orders", group="g", idle_timeout_s=0.1))}
    assert not tally.admin.describe_group("g").group.topic_options


def test_a_consumer_with_a_filter_waits_for_one_without(broker, tally):
    filtered = []
    tally.consumer("orders", group="g", tags="a")(lambda message: filtered.append(int(message.body)))
    tally.start()
    with Tally(broker.url) as newer:
        unfiltered = []
        newer.consumer("orders", group="g")(lambda message: unfiltered.append(int(message.body)))
        newer.start()
        wait_for("both consumers", lambda: tally.admin.describe_group("g").consumers == 2)
        publish(tally, range(6))
        broker.wait_until_idle()
        assert sorted(unfiltered) == [*range(6)]
        assert tally.admin.describe_group("g").group.filter_setters == {"orders": "consumer"}
    publish(tally, range(6, 9))
    broker.wait_until_idle()
    assert filtered == [6]


async def test_a_filter_changes_only_once_no_live_consumer_states_it(broker):
    async with AsyncTally(broker.url) as tally:
        await tally.publish("orders", "0", tag="a")
        async with tally.receive("orders", group="g", tags="a || b") as first:
            (await anext(first)).ack()
            async with tally.receive("orders", group="g", tags="b||a"), tally.receive("orders", group="g"):
                pass
            with pytest.raises(FilterConflict, match=r"has tags a \|\| b"):
                await anext(tally.receive("orders", group="g", tags="*"))
            with pytest.raises(FilterConflict):
                await tally.admin.update_group("g", topic="orders", tags="c")
        async with tally.receive("orders", group="g", tags="c"):
            assert (await tally.admin.describe_group("g")).group.topic_options["orders"].tags == "c"


@pytest.mark.parametrize("options", [{"group": "g"}, {"broadcast": True}])
def test_a_bad_filter_is_rejected_at_the_start(tally, options):
    with pytest.raises(IllegalFilter, match="position 4"):
        tally.receive("orders", where="n >", **options)
    assert tally.admin.list_groups() == []


def test_every_broadcast_consumer_gets_every_new_message_once_and_leaves_nothing(broker, tally, caplog):
    publish(tally, [0])
    every, failing = [], []

    def fail(message):
        failing.append(int(message.body))
        raise RuntimeError("no")

    tally.consumer("orders", broadcast=True, prefetch=2)(lambda message: every.append(int(message.body)))
    tally.consumer("orders", broadcast=True, tags="a")(fail)
    tally.start()
    publish(tally, range(1, 10))
    broker.wait_until_idle()
    assert (sorted(every), sorted(failing)) == ([*range(1, 10)], [3, 6, 9])
    assert caplog.text.count("attempt 1, failed") == 3
    everything = tally.receive("orders", broadcast=True, start_at="earliest", idle_timeout_s=0.1, prefetch=3)
    assert sorted(int(message.body) for message in everything) == [*range(10)]
    assert "without ack" not in caplog.text
    assert tally.admin.list_groups() == []


def test_a_broadcast_consumer_follows_a_recreated_topic(broker, tally):
    publish(tally, range(4))
    with tally.receive("orders", broadcast=True, limit=2) as receiver:
        broker.delete_topic("orders")
        broker.create_topic("orders", 2)
        publish(tally, [7, 8])
        assert drain(receiver) == [7, 8]


@pytest.mark.parametrize("options", [{"group": "g"}, {"retry": Retry(2)}, {"tags": ["a"]}, {"where": "a" * 3_000}])
def test_options_that_a_broadcast_cannot_have_are_rejected(tally, options):
    with pytest.raises(ConfigurationError):
        tally.consumer("orders", broadcast=True, **options)


@pytest.mark.parametrize("options", [{"group": "g"}, {"broadcast": True}])
def test_a_filter_applies_from_a_start_time(broker, tally, options):
    publish(tally, range(6))
    broker.advance(3_600)
    publish(tally, range(6, 12))
    start = datetime.now(UTC) + timedelta(minutes=30)
    assert drain(tally.receive("orders", tags="a", start_at=start, idle_timeout_s=0.1, **options)) == [6, 9]


@pytest.mark.sample(1, rest="long")
@pytest.mark.parametrize("options", [{"group": "g"}, {"broadcast": True}])
def test_a_key_keeps_its_order_when_queues_are_added(broker, tally, options):
    broker.create_topic("keyed", 1, order="key")
    for number in range(48):
        if number in (16, 32):
            tally.admin.update_topic("keyed", queues=number // 8)
        tally.publish("keyed", str(number), key=str(number % 8), tag="b" if number in range(12, 20) else "a")
    by_key = {}
    for message in tally.receive("keyed", tags="a", start_at="earliest", limit=40, prefetch=2, **options):
        by_key.setdefault(message.key, []).append(int(message.body))
        message.ack()
    assert all(numbers == sorted(numbers) and len(numbers) == 5 for numbers in by_key.values())
