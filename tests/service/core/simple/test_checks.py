"""Checks reach streams and polls as whole transactions, and are answered by ordinary decisions."""

import asyncio

import pytest

from tallymq.proto import admin_pb2, messaging_pb2
from tallymq.proto.broker_logic.batches import RECORD_BYTES_MAX
from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.broker import Broker
from tallymq.service.core.messaging import Messaging
from tallymq.service.core.simple import checks as check_streams
from tallymq.service.core.simple import transactions
from tallymq.service.core.transactions import shard_checks
from tallymq.txn.queries import transactions as queries
from tests.service.core.simple.calls import (
    bodies_by_id,
    checks,
    commit,
    create_topic,
    expected,
    failure,
    keyed,
    message,
    prepare,
    prepare_apart,
    receive,
    receive_all,
    rollback,
)
from tests.support.service.running import SECONDS, batch, bodies
from tests.support.waiting import until

pytestmark = pytest.mark.long

SOON = {"check_after_ms": 1_000}


def halves(node):
    return [half for shard in node.host.shards.values() for half in queries.halves(shard.view, (0, 0), True, 10_000)]


async def test_a_check_carries_the_ids_and_all_messages_of_a_cross_shard_transaction(node, stub):
    await create_topic(node.admin, "mail")
    stream = checks(stub)
    # The headers arrive before any check.
    await stream.initial_metadata()
    messages = [*keyed(20), *keyed(20, "mail")]
    prepared = await prepare(stub, *messages, request_id="order-7", **SOON)
    check = await stream.read()
    assert (check.transaction_id, check.id, check.request_id) == (prepared.transaction_id, prepared.id, "order-7")
    assert (check.attempt, check.truncated, check.prepare_time_ms > 0) == (1, False, True)
    assert {each.id: (each.topic, each.key, each.body) for each in check.messages} == {
        identifier: (each.topic, each.key, each.body)
        for identifier, each in zip(prepared.message_ids, messages, strict=True)
    }
    await commit(stub, check)
    found = await receive_all(stub, 20) + await receive_all(stub, 20, "mail")
    assert bodies_by_id(found) == expected(prepared, messages)


async def test_each_undecided_record_of_a_native_frame_is_a_check_of_its_own(node, stub):
    records = bodies(*map(str, range(100)))
    request = messaging_pb2.PrepareRequest(producer_group="shop", batches=[batch("orders", records)], **SOON)
    await node.messaging.Prepare(request)
    stream = checks(stub)
    asked = [await stream.read() for _ in records]
    asked.sort(key=lambda check: check.id)
    assert [(each.id, each.body) for check in asked for each in check.messages] == [
        (check.id, record.body) for check, record in zip(asked, records, strict=True)
    ]
    await asyncio.gather(*(rollback(stub, check) for check in asked[1:-1]), commit(stub, asked[-1]))
    assert [each.body for each in await receive(stub)] == [b"99"]
    stream.cancel()
    assert (await checks(stub).read()).id == asked[0].id


async def test_a_check_of_a_huge_transaction_is_truncated_below_the_default_limit(stub):
    messages = [message(bytes(RECORD_BYTES_MAX // 1_000 - 20), key=str(number)) for number in range(1_000)]
    await prepare(stub, *messages, **SOON)
    await prepare(stub, message(bytes(RECORD_BYTES_MAX - 10)), **SOON)
    stream = checks(stub)
    one, many = sorted([await stream.read(), await stream.read()], key=lambda check: len(check.messages))
    assert (len(one.messages), one.truncated) == (1, False)
    assert many.truncated
    assert 900 < len(many.messages) < 1_000


async def test_a_check_is_truncated_while_the_shard_of_a_participant_is_unavailable(node, stub, monkeypatch):
    monkeypatch.setattr(transactions, "READ_S", 0.2)
    prepared = await prepare(stub, *keyed(20), **SOON)
    shard = next(
        shard for shard in node.host.shards.values() if queries.halves(shard.view, (0, 0), True, 1)[0].coordinator
    )
    monkeypatch.setattr(type(shard), "is_leader", property(lambda self: self is not shard))
    check = await checks(stub).read()
    assert (check.id, check.truncated) == (prepared.id, True)
    assert 0 < len(check.messages) < 20


async def test_answers_free_the_slots_so_that_a_backlog_drains(node, stub, monkeypatch):
    monkeypatch.setattr(check_streams, "ANSWER_WAIT_S", 10 * SECONDS)
    await prepare_apart(stub, 500)
    stream = checks(stub)
    await asyncio.gather(*[commit(stub, await stream.read()) for _ in range(500)])
    assert halves(node) == []
    await until(lambda: node.node.parts.core.metrics.checks_answered.labels("commit")._value.get() == 500)


async def test_a_silent_client_gets_every_check_with_backoff_and_shows_as_unanswered(node, stub, monkeypatch):
    monkeypatch.setattr(check_streams, "ANSWER_WAIT_S", 0.1)
    monkeypatch.setattr(shard_checks, "back_off_ms", lambda *_: 3_600_000)
    # More than a session has slots.
    prepared = await prepare_apart(stub, 200)
    stream = checks(stub)
    assert {(await stream.read()).id for _ in prepared} == {each.id for each in prepared}
    await until(lambda: not node.node.parts.data.checks.producers._open)
    # A check that came due before the stream opened was counted too.
    assert {(half.unanswered, half.unknown) for half in halves(node)} <= {(1, 0), (2, 0)}
    assert all(half.next_check_ms > half.prepared_ms + 3_600_000 for half in halves(node))
    await node.admin.CheckTransaction(admin_pb2.CheckTransactionRequest(transaction_id=bytes.fromhex(prepared[0].id)))
    again = await stream.read()
    assert again.id == prepared[0].id
    assert again.attempt >= 2


async def test_a_poll_gets_the_checks_that_it_missed_but_not_those_that_a_poll_returned(node, stub, monkeypatch):
    monkeypatch.setattr(shard_checks, "back_off_ms", lambda *_: 3_600_000)
    prepared = await prepare(stub, message(), **SOON)
    await until(lambda: halves(node)[0].unanswered)
    simple = node.node.parts.core.simple
    (check,) = await simple.poll_checks(Principal(), "shop", max_checks=10, wait_ms=60_000)
    assert (check.id, check.attempt) == (prepared.id, 2)
    assert await simple.poll_checks(Principal(), "shop") == []
    assert halves(node)[0].next_check_ms > check.prepare_time_ms + 3_600_000


async def test_polls_for_one_check_reach_every_transaction_of_a_batch(node):
    request = messaging_pb2.PrepareRequest(producer_group="shop", batches=[batch("orders", bodies("a", "b"))], **SOON)
    await node.messaging.Prepare(request)
    polls = [await node.node.parts.core.simple.poll_checks(Principal(), "shop", wait_ms=60_000) for _ in range(10)]
    assert {check.messages[0].body for (check,) in polls} == {b"a", b"b"}


@pytest.mark.parametrize(("principal", "group"), [("mallory", "shop"), ("", "other")])
async def test_only_its_producers_can_read_a_half_batch(node, stub, principal, group):
    await prepare(stub, *keyed(20))
    (half,) = queries.halves(node.host.shards[1].view, (0, 0), True, 1)
    broker: Broker = node.node.parts.broker
    assert await broker.call(
        Messaging.read_halves, Principal(principal), group, 1, [(half.index, half.batch)], 1 << 20
    ) == [None]


async def test_a_stream_ends_when_its_node_drains(node, stub):
    stream = checks(stub)
    await stream.initial_metadata()
    node.node.parts.data.draining.begun.set()
    assert await failure(stream.read()) == ("SHUTTING_DOWN", True)


async def test_each_check_names_the_database_of_its_own_transaction(stub):
    calls = [([message(key="k")], database) for database in ("", "f" * 32, "0" * 15 + "1" * 17)]
    calls.append((keyed(20), "a" * 32))
    prepared = await asyncio.gather(*(prepare(stub, *sent, database=database, **SOON) for sent, database in calls))
    assert [each.database for each in prepared] == [database for _, database in calls]
    wanted = {each.id: each.database for each in prepared}
    wanted[(await prepare(stub, message(bytes(RECORD_BYTES_MAX - 20)), **SOON)).id] = "0" * 32
    stream = checks(stub)
    found = {}
    while len(found) < len(wanted):
        check = await stream.read()
        found[check.id] = check.database
    assert found == wanted
    for database in ("bank", "F" * 32, "0" * 32):
        assert await failure(prepare(stub, message(), database=database)) == ("MALFORMED_REQUEST", True)


@pytest.mark.parametrize(("body_bytes", "instance"), [(0, "a" * 16), (RECORD_BYTES_MAX - 35, "")], ids=["fits", "full"])
async def test_a_check_names_the_instance_if_the_message_has_room_for_it(stub, body_bytes, instance):
    await prepare(stub, message(bytes(body_bytes)), database="f" * 32, database_instance="a" * 16, **SOON)
    check = await checks(stub).read()
    assert check.database == "f" * 32
    assert check.database_instance == instance


async def test_an_abandoned_prepare_is_rolled_back_through_its_request_id(node, stub):
    await create_topic(node.admin, "ordered", ordered=True)
    options = {"request_id": "r", "database": "f" * 32, "check_after_ms": 3_600_000}
    abandoned = message("abandoned", "ordered", key="k", derived_from=f"shop:{'a' * 32}:0:1")
    await prepare(stub, abandoned, **options)
    await commit(stub, await prepare(stub, message("next", "ordered", key="k")))
    await rollback(stub, await prepare(stub, abandoned, **options))
    assert [each.body for each in await receive_all(stub, 1, "ordered")] == [b"next"]
