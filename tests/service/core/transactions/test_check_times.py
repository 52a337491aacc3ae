"""The check schedule of a transaction in doubt, including a day without any producer.

The tests use the real service and client, and control the shards' clock.
"""

import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from tallymq import AsyncTally
from tallymq.databases import schema
from tallymq.proto import messaging_pb2
from tallymq.service.core.transactions import shard_checks
from tallymq.txn.queries import lookup
from tests.support.service.checks import DAY_MS, Clock, Producer, id_of, prepare, recorded
from tests.support.service.running import Running, batch, bodies
from tests.support.waiting import until

RESOLVED_S = 100.0
"""How long a test waits in real time: ten times the promised bound."""


async def test_waits_grow_from_five_seconds_to_five_minutes_and_are_spread(instant_eager: Running) -> None:
    node, halves = instant_eager, 12
    clock = Clock(node)
    await node.create_topic(queue_count=1)
    for sequence in range(1, halves + 1):
        await prepare(node, "a", sequence=sequence)
    shard = next(each for each in node.host.shards.values() if lookup.in_doubt_total(each.view))
    for age_ms, longest_ms in (
        (6_000, 6_000),
        (20_000, 20_000),
        (100_000, 100_000),
        (900_000, 300_000),
        (DAY_MS, 300_000),
    ):
        before = len(recorded(node))
        clock_ms = clock.put(age_ms)
        await until(lambda: lookup.next_check_ms(shard.view) > shard.clock_ms)
        checks = [check for command in recorded(node)[before:] for check in command.checks]
        waits_ms = [check.next_check_ms - clock_ms for check in checks if check.counted]
        assert len(waits_ms) == halves
        assert all(0.8 * longest_ms <= wait_ms <= longest_ms for wait_ms in waits_ms), (age_ms, waits_ms)
        # All halves were prepared together, so jitter must spread their next checks.
        assert len(set(waits_ms)) > halves // 2


async def test_checks_are_counted_of_every_group_however_much_another_one_has_due(
    instant_eager: Running, monkeypatch: pytest.MonkeyPatch
) -> None:
    node = instant_eager
    # Simulate far more than one sweep can count, so that every group always has something due.
    monkeypatch.setattr(shard_checks, "SWEEP_AT_ONCE", 1)
    monkeypatch.setattr(shard_checks, "SWEEP_PAUSE_MS", 1)
    monkeypatch.setattr(shard_checks, "back_off_ms", lambda *_: 0)
    await node.create_topic(queue_count=1)
    halves = [await prepare(node, "a", sequence=number, group=f"bank-{number}") for number in (1, 2, 3)]
    wanted = {half.index for half in halves}
    await until(lambda: wanted <= {check.index for command in recorded(node) for check in command.checks})


async def test_an_unknown_answer_is_followed_by_a_check_within_ten_seconds(
    instant_eager: Running,
) -> None:
    node = instant_eager
    clock = Clock(node)
    await node.create_topic(queue_count=1)
    await prepare(node, "a")
    producer = await Producer(node, instance=8).start()
    for number in range(1, 4):
        clock_ms = clock.put(DAY_MS + number * 10_000)
        await producer.answer(await producer.check())
        answered = lambda: [check for command in recorded(node) for check in command.checks if check.answered]  # noqa: E731
        await until(lambda: len(answered()) == number)  # noqa: B023 - waited for here
        assert 5_000 <= answered()[-1].next_check_ms - clock_ms <= 10_000
    await producer.leave()


@pytest.mark.long
async def test_after_a_day_away_a_producer_that_returns_resolves_all_it_left_in_ten_seconds(
    instant_eager: Running, tmp_path: Path
) -> None:
    """Every other transaction had committed when the machine died. The new process has only the database."""
    node, halves = instant_eager, 40
    clock = Clock(node)
    await node.create_topic(queue_count=1)
    for sequence in range(1, halves + 1):
        await prepare(node, "a", sequence=sequence)
    ids = [id_of(0, sequence=sequence).hex() for sequence in range(1, halves + 1)]
    path = tmp_path / "bank.db"
    with closing(sqlite3.connect(path, isolation_level=None)) as connection:
        for sql in schema.statements("sqlite"):
            connection.execute(sql)
        connection.execute(*schema.insert_markers(ids[::2], clock.begun_ms))
    shard = next(each for each in node.host.shards.values() if lookup.in_doubt_total(each.view))
    for hour in range(1, 25):
        clock.put(hour * DAY_MS // 24)
        await until(lambda: lookup.next_check_ms(shard.view) > shard.clock_ms)
    assert lookup.in_doubt_total(shard.view) == lookup.unanswered_total(shard.view) == halves
    async with AsyncTally(f"tally://{node.node.address}", group="bank-a", checker=f"sqlite:///{path}") as tally:
        await tally.start()
        await until(lambda: lookup.in_doubt_total(shard.view) == 0, "all resolved", RESOLVED_S)
    # None of them had to wait for the shard's clock to advance.
    assert shard.clock_ms == clock.begun_ms + DAY_MS
    fetched = await node.messaging.Fetch(
        messaging_pb2.FetchRequest(consumer_group="bank-b", topic="transfers", consumer=1)
    )
    assert sum(delivery.count for delivery in fetched.deliveries) == halves // 2
    with closing(sqlite3.connect(path)) as connection:
        fenced = connection.execute("SELECT count(*) FROM tallymq_txn WHERE state = ?", [schema.ABORTED]).fetchone()
    assert fenced == (halves // 2,)


@pytest.mark.soak
async def test_a_million_in_doubt_resolve_at_the_pace_of_the_producer_that_returns(instant_eager: Running) -> None:
    """The producer takes two checks at a time, whatever the backlog. Each covers about a thousand transactions."""
    node, frames, each = instant_eager, 1_000, 1_000
    clock = Clock(node)
    await node.create_topic(queue_count=1)
    stored = batch("transfers", bodies(*(["a"] * each)), 0, 1)
    for sequence in range(1, frames + 1):
        identity = messaging_pb2.FrameIdentity(instance=7, sequence=sequence)
        request = messaging_pb2.PrepareRequest(identity=identity, producer_group="bank-a", batches=[stored])
        await node.messaging.Prepare(request)
    shard = next(every for every in node.host.shards.values() if lookup.in_doubt_total(every.view))
    assert lookup.in_doubt_total(shard.view) == frames * each
    # An hour later all of them are due.
    clock.put(3_600_000)
    producer = await Producer(node, instance=8).start()
    waiting = [await producer.check(), await producer.check()]
    for answered in range(frames):
        assert int(node.node._metrics.checks_sent._value.get()) == answered + len(waiting)
        check = waiting.pop(0)
        bits = int.from_bytes(check.in_doubt_bits, "little")
        committed = bits & int("01" * (each // 2), 2)
        commit, roll_back = (number.to_bytes(each // 8, "little") for number in (committed, bits & ~committed))
        await producer.answer(check, commit=commit, roll_back=roll_back)
        if answered < frames - 2:
            waiting.append(await producer.check())
    await until(lambda: lookup.in_doubt_total(shard.view) == 0, "all resolved", RESOLVED_S)
