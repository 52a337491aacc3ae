"""Sending, transactions, receiving and request ids through the Broker service of one node."""

import asyncio

import pytest
import xxhash

from tallymq._base.records import numbered, outgoing
from tallymq.proto import admin_pb2, messaging_pb2
from tallymq.proto.broker_logic.batches import RECORD_BYTES_MAX
from tallymq.proto.broker_logic.errors import Error, Refused
from tallymq.proto.headers import outbox_id
from tallymq.service.core.produce.frames import Frames
from tallymq.service.core.simple import produce
from tallymq.service.server.node import now_ms
from tests.service.core.simple.calls import (
    ack,
    bodies_by_id,
    commit,
    create_topic,
    expected,
    extend,
    failure,
    keyed,
    message,
    nack,
    prepare,
    receive,
    receive_all,
    rollback,
    send,
)
from tests.support.service.running import SECONDS, batch
from tests.support.waiting import until


async def test_a_message_arrives_with_all_its_fields(stub):
    sent = await send(stub, message(b"\xff\x00", key="李雷", tag="paid", headers={"a": "1", "empty": ""}))
    (found,) = await receive(stub)
    assert (found.id, found.topic, found.key, found.tag) == (sent.message_ids[0], "orders", "李雷", "paid")
    assert (found.body, dict(found.headers), found.attempt) == (b"\xff\x00", {"a": "1", "empty": ""}, 1)
    assert (found.queue, found.offset) == (xxhash.xxh64_intdigest("李雷".encode()) % 4, 0)
    assert 0 < found.visible_time_ms < found.lease_until_ms
    assert (found.compression, found.key_hash, found.fencing_token, found.outbox_id) == ("", "", 0, "")


async def test_an_sdk_message_shows_its_compression_and_outbox_id_and_survives_binary_text(node):
    made = outgoing("orders", b"x" * 10_000, "zstd", key=b"\xffk", headers={"raw": b"\xfe"})
    record = messaging_pb2.Record.FromString(numbered(made).record)
    await node.messaging.Publish(messaging_pb2.PublishRequest(batches=[batch("orders", [record])]))
    (found,) = await receive(node.simple)
    assert (found.key, dict(found.headers), found.compression, found.body) == ("?k", {"raw": "?"}, "zstd", record.body)
    assert found.outbox_id == outbox_id("orders", record) != ""


async def test_a_send_spans_topics_and_shards_and_a_delayed_message_waits(node, stub):
    await create_topic(node.admin, "mail")
    messages = keyed(20)
    sent = await send(
        stub, *messages, message("later", "mail", delivery_time_ms=now_ms() + 3_600_000), message("now", "mail")
    )
    found = await receive_all(stub, 20)
    assert {each.queue for each in found} == {0, 1, 2, 3}
    assert bodies_by_id(found) == dict(zip(sent.message_ids, [each.body for each in messages], strict=False))
    assert bodies_by_id(await receive(stub, "mail")) == {sent.message_ids[-1]: b"now"}


@pytest.mark.long
async def test_keyless_messages_spread_from_call_to_call(stub):
    for _ in range(100):
        await send(stub, message())
    assert {each.queue for each in await receive_all(stub, 100)} == {0, 1, 2, 3}


@pytest.mark.sample(1, rest="long")
@pytest.mark.parametrize("count", [1, 20])
async def test_a_prepare_is_one_transaction(node, stub, count):
    messages = keyed(count)
    kept, dropped = await prepare(stub, *messages), await prepare(stub, *messages)
    assert await receive(stub) == []
    for _ in range(2):
        await commit(stub, kept)
        await rollback(stub, dropped)
    assert bodies_by_id(await receive_all(stub, count)) == expected(kept, messages)
    assert await failure(rollback(stub, kept)) == ("ALREADY_COMMITTED", True)
    assert await failure(commit(stub, dropped)) == ("ALREADY_ROLLED_BACK", True)
    shown = await node.admin.GetTransaction(admin_pb2.GetTransactionRequest(transaction_id=bytes.fromhex(kept.id)))
    assert shown.transaction.state == admin_pb2.TRANSACTION_STATE_COMMITTED
    assert await receive(stub) == []


async def test_receipts_acknowledge_extend_and_reject(node, stub):
    await send(stub, *[message(str(number)) for number in range(3)])
    done, again, dead = await receive_all(stub, 3, lease_ms=1_000)
    await extend(stub, done, again, dead)
    await ack(stub, done)
    await ack(stub, done, done)
    await nack(stub, dead, dead_letter=True, reason="no such account")
    await nack(stub, again, again, delay_ms=1)
    (second,) = await receive_all(stub, 1)
    assert (second.id, second.attempt) == (again.id, 2)
    for call in (ack, nack, extend):
        assert await failure(call(stub, again)) == ("LEASE_LOST", True)
    # The stale receipt fails the call, but the others take effect, also those of another group.
    others = await receive_all(stub, 3, group="others")
    assert await failure(ack(stub, again, second, *others)) == ("LEASE_LOST", False)
    for group in ("readers", "others"):
        shown = await node.admin.GetGroup(admin_pb2.GetGroupRequest(name=group))
        assert not any(queue.leased for queue in shown.group.queues)
    letters = await node.admin.ListDeadLetters(admin_pb2.ListDeadLettersRequest(group="readers", topic="orders"))
    assert [each.reason for each in letters.dead_letters] == ["no such account"]


async def test_a_key_ordered_topic_gives_one_message_of_a_key_at_a_time_with_a_fencing_token(node, stub):
    await create_topic(node.admin, "ledger", ordered=True)
    await send(stub, message("1", "ledger", key="k"), message("2", "ledger", key="k"))
    (first,) = await receive(stub, "ledger")
    assert await receive(stub, "ledger") == []
    await ack(stub, first)
    (second,) = await receive_all(stub, 1, "ledger")
    assert (first.body, second.body) == (b"1", b"2")
    assert first.key_hash == second.key_hash == f"{xxhash.xxh64_intdigest(b'k'):016x}"
    assert 0 < first.fencing_token < second.fencing_token


@pytest.mark.long
async def test_replies_stay_below_the_default_limit_of_clients(node, stub):
    topic, group = "t" * 255, "g" * 255
    await create_topic(node.admin, topic)
    await send(stub, message(bytes(RECORD_BYTES_MAX - 10), topic))
    await send(stub, *[message(bytes(4_000), topic, key=str(number)) for number in range(1_000)])
    await send(stub, *[message(bytes(2_000), topic) for _ in range(1_000)])
    found = await receive_all(stub, 2_001, topic, group=group)
    await ack(stub, *found[:1_000])
    assert len({each.id for each in found}) == 2_001


@pytest.mark.long
async def test_a_retried_send_is_stored_once(node, stub):
    # More than 256 queues on one shard need several frames there.
    await create_topic(node.admin, "wide", 1_024)
    await create_topic(node.admin, "wider", 1_024)
    messages = [*keyed(499, "wide"), *keyed(499, "wider"), message("keyless", headers={"a": "1", "b": "2"})]
    first, second = await asyncio.gather(*(send(stub, *messages, request_id="r") for _ in range(2)))
    third = await send(stub, *messages, request_id="r")
    assert first.message_ids == second.message_ids == third.message_ids
    assert third.duplicate
    assert not (first.duplicate and second.duplicate)
    assert len(await receive(stub)) == 1


async def test_a_request_id_is_bound_to_its_content_but_not_to_its_delivery_time(stub):
    sent = await send(stub, message("a", delivery_time_ms=1), request_id="r")
    assert (await send(stub, message("a", delivery_time_ms=2), request_id="r")).message_ids == sent.message_ids
    for call in (send(stub, message("b"), request_id="r"), prepare(stub, message("a"), request_id="r")):
        assert await failure(call) == ("REQUEST_ID_REUSED", True)
    assert not (await send(stub, message("a"), request_id="other")).duplicate
    assert len(await receive_all(stub, 2)) == 2


def fail_on_queue(monkeypatch, method, queue, name):
    """Make the frames for one queue fail."""
    real = getattr(Frames, method)

    def failing(self, principal, frame, *more):
        if any(each.queue == queue for each in frame.batches):
            raise Refused(Error[name])
        return real(self, principal, frame, *more)

    monkeypatch.setattr(Frames, method, failing)


async def test_a_send_that_was_stored_in_part_is_not_definite_and_a_retry_completes_it(stub, monkeypatch):
    messages = keyed(20)
    with monkeypatch.context() as patch:
        fail_on_queue(patch, "publish", 2, "OVERLOADED")
        assert await failure(send(stub, *messages, request_id="r")) == ("OVERLOADED", False)
    sent = await send(stub, *messages, request_id="r")
    assert not sent.duplicate
    found = await receive_all(stub, 20)
    assert (len(found), bodies_by_id(found)) == (20, expected(sent, messages))


async def test_a_failed_or_repeated_prepare_does_not_hold_back_ordered_keys(node, stub, monkeypatch):
    monkeypatch.setattr(produce, "INQUIRY_AFTER_MS", 1_000)
    await create_topic(node.admin, "ledger", ordered=True)
    messages, options = keyed(20, "ledger"), {"request_id": "r", "check_after_ms": 86_400_000}
    with monkeypatch.context() as patch:
        fail_on_queue(patch, "prepare", 2, "OVERLOADED")
        assert await failure(prepare(stub, *messages, **options)) == ("OVERLOADED", True)
    first, second = await prepare(stub, *messages, **options), await prepare(stub, *messages, **options)
    assert (first.duplicate, second.duplicate) == (False, True)
    assert (first.transaction_id, first.id, first.message_ids) == (second.transaction_id, second.id, second.message_ids)
    await commit(stub, second)
    assert (await prepare(stub, *messages, **options)).transaction_id == first.transaction_id
    later = await send(stub, *messages)
    for reply in (first, later):
        found = await receive_all(stub, 20, "ledger")
        assert bodies_by_id(found) == expected(reply, messages)
        await ack(stub, *found)


async def test_a_retry_of_a_rolled_back_prepare_fails(stub):
    await rollback(stub, await prepare(stub, message(), request_id="r"))
    assert await failure(prepare(stub, message(), request_id="r")) == ("ALREADY_ROLLED_BACK", True)


async def test_a_fenced_prepare_is_tried_again(stub, monkeypatch):
    real, fenced = Frames.prepare, []

    def fence_once(self, principal, frame, *more):
        if frame.participants and not fenced:
            fenced.append(frame.identity)
            raise Refused(Error.FENCED)
        return real(self, principal, frame, *more)

    monkeypatch.setattr(Frames, "prepare", fence_once)
    prepared = await prepare(stub, *keyed(20))
    await commit(stub, prepared)
    assert fenced
    assert bodies_by_id(await receive_all(stub, 20)) == expected(prepared, keyed(20))


@pytest.mark.long
async def test_one_message_wakes_exactly_one_of_a_thousand_long_polls(node, stub):
    polls = [asyncio.ensure_future(receive(stub, wait_ms=60_000)) for _ in range(1_000)]
    open_calls = node.node.parts.core.pools.by_name["Broker.Receive"]
    await until(lambda: open_calls.used == 1_000)
    # Each call has a task in the client and a few in the server, and none for each shard.
    assert len(asyncio.all_tasks()) < 6_000
    await send(stub, message("one"))
    (woken,), waiting = await asyncio.wait(polls, timeout=SECONDS, return_when=asyncio.FIRST_COMPLETED)
    assert [(each.body, each.attempt) for each in woken.result()] == [(b"one", 1)]
    await ack(stub, *woken.result())
    assert not any(poll.done() for poll in waiting)
    for poll in waiting:
        poll.cancel()
    await until(lambda: open_calls.used == 0)
