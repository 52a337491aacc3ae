"""Leases, deadlines and checks use the log's time, so they work when a machine's clock is an hour off."""

from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from tallymq.proto import admin_pb2, messaging_pb2
from tallymq.txn.model.commands import Expire, RecordChecks
from tests.support.service.checks import COMMITTED, Producer, id_of, prepare, wait_for_state
from tests.support.service.running import SECONDS, Running, batch, bodies, running
from tests.support.waiting import until

M = messaging_pb2
HOUR_MS = 3_600_000


@pytest.fixture(params=[-HOUR_MS, HOUR_MS], ids=["clock an hour ahead", "clock an hour behind"])
async def node(request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator[Running]:
    """A node whose clock differs from its log's time from the first entry on."""
    options = {"orphan_after_ms": "0", "checks_per_session": "2"}
    async with running(tmp_path, instant=True, log_ahead_ms=request.param, **options) as found:
        yield found


async def test_a_frame_without_a_deadline_is_taken_however_wrong_the_clock_is(node: Running) -> None:
    await node.create_topic(queue_count=1)
    request = M.PublishRequest(batches=[batch("transfers", bodies("a"))])
    reply = await node.messaging.Publish(request, timeout=SECONDS)
    assert reply.batches[0].visible_count == 1


@pytest.mark.sample(1, rest="long")
async def test_a_lease_ends_in_its_time_however_wrong_the_clock_is(node: Running) -> None:
    await node.create_topic(queue_count=1)
    await node.messaging.Publish(M.PublishRequest(batches=[batch("transfers", bodies("a"))]), timeout=SECONDS)
    fetch = M.FetchRequest(consumer_group="bank-b", topic="transfers", consumer=1, lease_ms=1_000, wait_ms=50_000)
    first = await node.messaging.Fetch(fetch, timeout=SECONDS)
    second = await node.messaging.Fetch(fetch, timeout=SECONDS)
    assert [reply.deliveries[0].attempt for reply in (first, second)] == [1, 2]
    # A node that used its own fast clock would repeatedly propose expiries that are not yet due.
    expiries = [each for shard in node.host.shards.values() for each in shard.commands if isinstance(each, Expire)]
    assert len(expiries) <= 3


@pytest.mark.sample(1, rest="long")
async def test_checks_come_in_their_time_however_wrong_the_clock_is(node: Running) -> None:
    await node.create_topic(queue_count=1)
    producer = await Producer(node).start()
    half = await prepare(node, "a")
    shard = node.host.shards[half.shard]
    prepared_ms = shard.clock_ms
    check = await producer.check()
    moved = [
        each.next_check_ms for command in shard.commands if isinstance(command, RecordChecks) for each in command.checks
    ]
    assert all(abs(next_ms - prepared_ms) < HOUR_MS // 2 for next_ms in moved)
    await producer.answer(check, commit=b"\x01")
    await wait_for_state(node, id_of(0), COMMITTED)
    await producer.leave()


async def test_a_transactions_age_uses_log_time_however_wrong_the_clock_is(node: Running) -> None:
    await node.create_topic(queue_count=1)
    await prepare(node, "a")
    shard = node.host.shards[0]
    prepared_ms = shard.clock_ms
    young = admin_pb2.ListTransactionsRequest(in_doubt=True, older_ms=HOUR_MS // 2)
    assert len((await node.admin.ListTransactions(young, timeout=SECONDS)).transactions) == 0
    await until(lambda: shard.clock_ms > prepared_ms + 1)
    old = admin_pb2.ListTransactionsRequest(in_doubt=True, older_ms=1)
    assert len((await node.admin.ListTransactions(old, timeout=SECONDS)).transactions) == 1
