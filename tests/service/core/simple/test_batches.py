"""Calls that prepare or decide several independent transactions."""

import asyncio

import grpc
import pytest

from tallymq.proto import admin_pb2
from tallymq.proto import broker_pb2 as pb
from tallymq.service.core.access.authorizer import SYSTEM
from tallymq.service.core.errors import Error, Refused
from tallymq.service.core.simple import batches
from tallymq.service.core.simple.model import Message
from tests.service.core.simple.calls import (
    bodies_by_id,
    checks,
    create_topic,
    failure,
    keyed,
    message,
    receive,
    receive_all,
)
from tests.support.operations import admin_of
from tests.support.service.access import ROOT, grants
from tests.support.service.running import SECONDS


@pytest.fixture(autouse=True)
def wait_for_all_shards(monkeypatch):
    monkeypatch.setattr(batches, "STRAGGLER_WAIT_S", SECONDS)


def transaction(request_id, *messages, **fields):
    return pb.PrepareTransactionRequest(producer_group="shop", request_id=request_id, messages=messages, **fields)


def singles(count, topic="orders", **fields):
    return [transaction(f"{topic}-{each.key}", each, **fields) for each in keyed(count, topic)]


async def prepare_batch(stub, transactions):
    return (await stub.PrepareBatch(pb.PrepareBatchRequest(transactions=transactions), timeout=SECONDS)).results


async def decide(method, results):
    transactions = [{"transaction_id": each.reply.transaction_id} for each in results]
    return (await method(pb.EndBatchRequest(transactions=transactions), timeout=SECONDS)).results


def names(results):
    return ["OK" if each.HasField("reply") else each.error.name for each in results]


def bodies_of(results, transactions):
    return {result.reply.id: each.messages[0].body for result, each in zip(results, transactions, strict=True)}


async def test_a_batch_takes_one_frame_for_each_shard_and_its_transactions_end_separately(node, stub):
    await create_topic(node.admin, "wide", 16, ordered=True)
    transactions = singles(128, "wide")
    results = await prepare_batch(stub, transactions)
    assert len({each.reply.id[:24] for each in results}) == 4
    assert names(await decide(stub.RollbackBatch, results[::2])) == ["OK"] * 64
    assert names(await decide(stub.CommitBatch, results)) == ["ALREADY_ROLLED_BACK", "OK"] * 64
    assert bodies_by_id(await receive_all(stub, 64, "wide")) == bodies_of(results[1::2], transactions[1::2])


@pytest.mark.parametrize("ordered", [False, True])
async def test_a_retry_finds_its_transaction_alone_or_in_another_batch_after_the_topic_has_grown(node, stub, ordered):
    await create_topic(node.admin, "wide", 8, ordered=ordered)
    transactions = singles(40, "wide")
    first = [await stub.Prepare(transactions[0])]
    first += [each.reply for each in await prepare_batch(stub, transactions[1:20])]
    await node.admin.UpdateTopic(admin_pb2.UpdateTopicRequest(name="wide", queue_count=16))
    first += [each.reply for each in await prepare_batch(stub, transactions[20:35])]

    again = await prepare_batch(stub, transactions)
    assert [each.reply.duplicate for each in again] == [True] * 35 + [False] * 5
    assert [each.reply.transaction_id for each in again[:35]] == [each.transaction_id for each in first]
    assert await stub.Prepare(transactions[19]) == again[19].reply

    await decide(stub.RollbackBatch, again[::2])
    await decide(stub.CommitBatch, again[1::2])
    assert names(await prepare_batch(stub, transactions)) == ["ALREADY_ROLLED_BACK", "OK"] * 20
    assert bodies_by_id(await receive_all(stub, 20, "wide")) == bodies_of(again[1::2], transactions[1::2])


async def test_a_refused_transaction_fails_no_other(stub):
    await prepare_batch(stub, [transaction("used", message("first", key="k"))])
    cases = [
        ("UNKNOWN_TOPIC", transaction("a", message(topic="ordres"))),
        ("OK", transaction("twice", message(key="k"))),
        ("OK", transaction("twice", message(key="k"))),
        ("REQUEST_ID_REUSED", transaction("used", message("second", key="k"))),
        ("MISSING_FIELD", transaction("", message())),
        ("OUT_OF_RANGE", transaction("b", message(), check_after_ms=1)),
        ("OK", transaction("across shards", *keyed(12))),
        ("OK", transaction("large", message(bytes(100_000)))),
    ]
    results = await prepare_batch(stub, [each for _, each in cases])
    assert names(results) == [name for name, _ in cases]
    assert results[1].reply.id == results[2].reply.id
    error = results[0].error
    assert error.status == grpc.StatusCode.NOT_FOUND.value[0]
    assert error.definite
    assert not error.retryable
    assert "ordres" in error.message
    await decide(stub.CommitBatch, results)
    assert len(await receive_all(stub, 14)) == 14


async def test_a_batch_beyond_a_limit_stores_nothing(node, stub):
    too_many_messages = [transaction(name, *keyed(501)) for name in "ab"]
    too_large = [transaction("a", message(bytes(1 << 20)))]
    for transactions in ([], singles(129), too_many_messages, too_large):
        _, is_definite = await failure(prepare_batch(stub, transactions))
        assert is_definite
    assert not (await node.admin.ListTransactions(admin_pb2.ListTransactionsRequest())).transactions


async def test_a_key_keeps_the_order_of_its_prepares(node, stub):
    await create_topic(node.admin, "ordered", 8, ordered=True)
    earlier = await prepare_batch(stub, singles(8, "ordered"))
    later = await prepare_batch(stub, [transaction(each.key, each) for each in keyed(8, "ordered")])
    await decide(stub.CommitBatch, later)
    assert await receive(stub, "ordered") == []
    await decide(stub.CommitBatch, earlier[:4])
    await decide(stub.RollbackBatch, earlier[4:])
    found = await receive_all(stub, 8, "ordered")
    assert {each.id for each in found} == {each.reply.id for each in earlier[:4] + later[4:]}


async def test_each_transaction_has_its_own_check(node, stub):
    await create_topic(node.admin, "wide", 8)
    transactions = singles(20, "wide", check_after_ms=1_000)
    stream = checks(stub)
    results = await prepare_batch(stub, transactions)
    handles = {}
    while len(handles) < 20:
        check = await stream.read()
        handles[check.request_id] = check.transaction_id
    assert [handles[each.request_id] for each in transactions] == [each.reply.transaction_id for each in results]


async def test_a_quota_counts_each_transaction_and_stops_only_its_tenant(node, stub):
    tenants = admin_of(node.node.parts.broker).tenants
    await tenants.create_tenant(SYSTEM, "acme", {"messages_per_second": 1})
    await create_topic(node.admin, "acme/orders", 1)
    limited = singles(101, "acme/orders")
    await prepare_batch(stub, limited[:100])
    results = await prepare_batch(stub, [limited[100], *singles(1)])
    assert names(results) == ["QUOTA_EXCEEDED", "OK"]
    assert results[0].error.retry_after_ms > 0

    await tenants.update_tenant(SYSTEM, "acme", {"messages_per_second": 0})
    assert [each.reply.duplicate for each in await prepare_batch(stub, limited[99:])] == [True, False]


async def test_grants_apply_to_each_transaction_and_a_retry_under_other_grants_stores_only_the_rest(secured):
    simple = secured.core.simple
    await secured.admin.topics.create_topic(ROOT, "refunds", 1)
    ann = await secured.user("ann", "publish topic orders", "describe topic refunds", "decide producer_group shop")

    def prepare(topic):
        return simple.prepare(ann, "shop", [Message(topic)], request_id=topic, check_after_ms=1_000, in_batch=True)

    async with simple.checks(ann, "shop") as stream:
        order, refund = await batches.run_batch(prepare, ["orders", "refunds"])
        assert refund.name == "PERMISSION_DENIED"
        (check,) = await stream.take(wait_ms=SECONDS * 1_000)
        assert check.request_id == "orders", "a check has the user's own request id"

    await secured.admin.access.add_grants(ROOT, "ann", grants("publish topic refunds"))
    repeated, refund = await batches.run_batch(prepare, ["orders", "refunds"])
    assert repeated.id == order.id
    assert not refund.duplicate


async def test_a_straggler_is_cancelled_and_may_be_retried(monkeypatch):
    monkeypatch.setattr(batches, "STRAGGLER_WAIT_S", 0.01)
    stored, refused, stuck = (asyncio.Future() for _ in range(3))
    stored.set_result("stored")
    refused.set_exception(Refused(Error.OVERLOADED))
    results = await batches.run_batch(lambda each: each, [stuck, stored, refused])
    assert results[1:] == ["stored", refused.exception()]
    assert results[0].row.retryable
    assert not results[0].row.definite
    assert stuck.cancelled()
