"""What is particular to Python's runs of a key. The conformance suite has the faults in the middle of a run."""

import asyncio

import pytest

from tallymq import AsyncTally, Reject, Tally
from tallymq._consume import buffer, credit
from tallymq._consume.spec import ConsumerSpec
from tests.support.faulty_broker import FaultyBroker
from tests.support.waiting import WAIT_S, until


@pytest.mark.parametrize(
    ("ordered", "fixed", "message_s", "size", "expected"),
    [
        (None, None, 0.0001, 100, 128),
        (None, None, 0.01, 100, 25),
        (None, None, 5, 100, 1),
        ("key", None, 5, 100, 16),
        (None, 8, 0.0001, 100, 2),
        (None, None, 0.0001, 1 << 20, 2),
    ],
)
def test_a_run_follows_the_handlers_speed_and_leaves_credit_for_each_worker(ordered, fixed, message_s, size, expected):
    prefetch = credit.Prefetch(ConsumerSpec("t", "g", print, None, 4, ordered, 30_000, True, None, prefetch=fixed))
    prefetch.observe_size(size)
    prefetch.observe(message_s)
    assert prefetch.run_max == expected
    assert prefetch.node_max >= 4 * expected


@pytest.mark.parametrize("key_count", [2, 10, 100])
def test_runs_leave_credit_for_more_keys_than_a_group_commit_has(key_count):
    prefetch = credit.Prefetch(ConsumerSpec("t", "g", print, None, 1, None, 30_000, True, None, batch=100))
    prefetch.observe_size(100)
    for _ in range(20):
        prefetch.observe(0.0001, key_count)
    assert prefetch.node_max // prefetch.run_max > key_count


@pytest.mark.parametrize(
    ("options", "has_runs", "shares_transactions"),
    [
        ({"batch": 10}, False, False),
        ({"group_commit": 10}, True, False),
        ({"group_commit": 10, "ordered": "key"}, True, True),
    ],
)
def test_a_keys_messages_share_a_transaction_only_on_request(
    memory_broker, path, monkeypatch, options, has_runs, shares_transactions
):
    monkeypatch.setattr(credit, "RUN_S", 1e6)
    monkeypatch.setattr(buffer, "BUFFERED_S_MAX", 1e6)
    memory_broker.create_topic("t", 1, order="key")
    leased = []
    recorded = []
    with Tally(memory_broker.url, inbox=f"sqlite:///{path}") as tally:

        @tally.consumer("t", group="g", concurrency=1, **options)
        def handle(_given, db):
            leased.append(tally.admin.describe_group("g").queues[0].leased)
            recorded.append(db.execute("SELECT count(*) FROM tallymq_inbox").fetchone()[0])

        for number in range(10):
            tally.publish("t", number, key="it")
        tally.start()
        memory_broker.wait_until_idle(WAIT_S)
    assert (max(leased) > 1) == has_runs
    assert recorded == ([10] * 10 if shares_transactions else list(range(1, 11)))


async def test_a_hung_run_that_has_all_the_credit_makes_room_for_other_keys(memory_broker, monkeypatch):
    monkeypatch.setattr(buffer, "BUFFERED_S_MAX", 0.05)
    memory_broker.create_topic("t", 1, order="key")
    handled = []
    async with AsyncTally(memory_broker.url) as tally:

        @tally.consumer("t", group="g", ordered="key", concurrency=2, prefetch=4)
        async def handle(message):
            await until(lambda: handled or message.key == "other")
            handled.append((message.json(), message.attempt))

        for number in range(1, 7):
            await tally.publish("t", number, key="hangs")
        await tally.publish("t", 0, key="other")
        await tally.start()
        await until(lambda: len(handled) == 7)
    assert handled == [(number, 1) for number in range(7)]


@pytest.mark.parametrize(("wait_s", "lease_count"), [(WAIT_S, 1), (0, 2)])
async def test_a_run_goes_on_only_once_the_broker_has_its_rejection(path, monkeypatch, wait_s, lease_count):
    monkeypatch.setattr(buffer, "REJECTION_WAIT_S_MAX", wait_s)
    monkeypatch.setattr(buffer, "BUFFERED_S_MAX", 1e6)
    tokens = {}
    before_rejection = []

    async def delay_rejection(method):
        if method == "NegativeAcknowledge":
            await asyncio.sleep(0.1)
            before_rejection.extend(tokens)

    with FaultyBroker() as broker:
        broker.on_call = delay_rejection
        broker.create_topic("t", 1, order="key")
        async with AsyncTally(broker.url, inbox=f"sqlite:///{path}") as tally:

            @tally.consumer("t", group="g", ordered="key")
            async def handle(message, db):
                if message.json() == 1:
                    raise Reject("bad")
                tokens[message.json()] = message.attempt_token

            for number in range(4):
                await tally.publish("t", number, key="it")
            await tally.start()
            await until(lambda: len(tokens) == 3)
    assert before_rejection == [0]
    assert list(tokens) == [0, 2, 3]
    assert len(set(tokens.values())) == lease_count
