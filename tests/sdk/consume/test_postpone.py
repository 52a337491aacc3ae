"""`Postpone` rolls back and keeps the attempt, with every kind of handler."""

import asyncio
import copy
import logging
from datetime import timedelta

import pytest

from tallymq import AsyncTally, Postpone, Retry, RetryLater, Tally
from tallymq._consume.postponements import Postponement, by_due_time, delay_ms_of
from tests.support.faulty_broker import FaultyBroker
from tests.support.sdk.banks import balance
from tests.support.waiting import WAIT_S, until


@pytest.mark.parametrize("options", [{}, {"batch": 3}, {"group_commit": 3}], ids=str)
def test_only_the_postponed_message_waits_and_it_keeps_its_last_attempt(memory_broker, path, caplog, options):
    caplog.set_level(logging.INFO, "tallymq")
    memory_broker.stop_clock()
    memory_broker.create_topic("t", 1)
    pending = {10}
    attempts = set()
    with Tally(memory_broker.url, service="g", database=f"sqlite:///{path}") as tally:

        @tally.consumer("t", concurrency=1, retry=Retry(1), **options)
        def credit(given, db):
            for message in given if "batch" in options else [given]:
                attempts.add((message.attempt, message.last_attempt))
                db.execute("UPDATE account SET balance = balance + ?", [message.json()])
                tally.publish(db, "credited", message.json())
                if message.json() in pending:
                    raise Postpone(timedelta(minutes=1))

        for amount in (1, 10, 100):
            tally.publish("t", amount)
        tally.start()
        memory_broker.wait_until_idle(WAIT_S)
        pending.clear()
        memory_broker.advance(59)
        memory_broker.wait_until_idle(WAIT_S)
        assert balance(path) == 1101
        memory_broker.advance(2)
        memory_broker.wait_until_idle(WAIT_S)
    assert balance(path) == 1111
    assert sorted(message.json() for message in memory_broker.messages("credited")) == [1, 10, 100]
    assert attempts == {(1, True)}
    assert "failed" not in caplog.text
    assert "dead letter" not in caplog.text


@pytest.mark.parametrize(
    ("delays_ms", "calls"),
    [
        ([3_600_000, 3_600_900, 3_601_100], [3_600_900, 3_601_100]),
        ([10_090, 10_000, 10_110], [10_090, 10_110]),
        ([1, 2], [1, 2]),
    ],
)
def test_postponements_share_a_call_that_is_never_early_and_hardly_late(delays_ms, calls):
    groups = by_due_time((Postponement(None, each, due_time=each / 1000) for each in delays_ms), now=0.0)
    assert [delay_ms_of(group, now=0.0) for group in groups] == calls


def test_equal_short_delays_share_a_call_although_their_handlers_ended_one_after_another():
    ended_times = [0.0, 0.005, 0.01, 0.015]
    groups = by_due_time((Postponement(None, 50, due_time=each + 0.05) for each in ended_times), now=0.015)
    assert [len(group) for group in groups] == [4]


@pytest.mark.parametrize(("verdict", "report"), [(Postpone, "Postpone"), (RetryLater, "NegativeAcknowledge")])
async def test_a_message_keeps_its_credit_and_its_lease_until_its_report_is_answered(verdict, report):
    answer = asyncio.Event()
    methods = []
    handled = []

    async def delay_reports(method):
        methods.append(method)
        if method == report:
            await answer.wait()

    with FaultyBroker() as broker:
        broker.create_topic("t", 1)
        broker.stop_clock()
        broker.on_call = delay_reports
        async with AsyncTally(broker.url) as tally:

            @tally.consumer("t", group="g", concurrency=1, prefetch=4, lease_s=1)
            async def wait(message):
                handled.append(message.json())
                raise verdict(3_600)

            for number in range(20):
                await tally.publish("t", number)
            await tally.start()
            await until(lambda: "Extend" in methods or len(handled) > 4)
            handled_meanwhile = list(handled)
            answer.set()
            await broker.until_idle(WAIT_S)
    assert handled_meanwhile == [0, 1, 2, 3]
    assert handled == list(range(20))


def test_the_delay_is_seconds_or_a_timedelta():
    assert Postpone(60).delay_s == 60
    assert copy.copy(Postpone(delay=timedelta(minutes=1))).delay_s == 60
    for wrong in ("60", None, float("nan")):
        with pytest.raises(TypeError, match="Postpone takes"):
            Postpone(wrong)
