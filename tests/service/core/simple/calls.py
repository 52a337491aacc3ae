"""Calls of the Broker service, for the tests of the simple API."""

import asyncio
from uuid import uuid4

import grpc
import pytest

from tallymq.proto import admin_pb2
from tallymq.proto import broker_pb2 as pb
from tests.support.service.running import SECONDS, error_info


def message(body="", topic="orders", **fields):
    return pb.Message(topic=topic, body=body.encode() if isinstance(body, str) else body, **fields)


def keyed(count, topic="orders"):
    """Return messages with distinct keys, which spread over all shards."""
    return [message(str(number), topic, key=f"key-{number}") for number in range(count)]


def create_topic(admin, name="orders", queue_count=4, *, ordered=False):
    order = admin_pb2.TOPIC_ORDER_KEY if ordered else 0
    request = admin_pb2.CreateTopicRequest(name=name, queue_count=queue_count, settings={"order": order})
    return admin.CreateTopic(request, timeout=SECONDS, metadata=(("tallymq-forward", "leader"),))


def send(stub, *messages, **fields):
    return stub.Send(pb.SendRequest(messages=messages, **fields), timeout=SECONDS)


def prepare(stub, *messages, group="shop", **fields):
    return stub.Prepare(
        pb.PrepareTransactionRequest(producer_group=group, messages=messages, **fields), timeout=SECONDS
    )


def prepare_apart(stub, count, topic="orders", group="shop"):
    """Prepare transactions that are checked soon. Their request ids give each a half batch of its own."""
    options = {"group": group, "check_after_ms": 1_000}
    return asyncio.gather(*(prepare(stub, message("", topic), request_id=uuid4().hex, **options) for _ in range(count)))


def commit(stub, prepared):
    return stub.Commit(pb.EndTransactionRequest(transaction_id=prepared.transaction_id), timeout=SECONDS)


def rollback(stub, prepared):
    return stub.Rollback(pb.EndTransactionRequest(transaction_id=prepared.transaction_id), timeout=SECONDS)


def checks(stub, group="shop"):
    return stub.Checks(pb.ChecksRequest(producer_group=group), timeout=SECONDS)


async def receive(stub, topic="orders", group="readers", max_messages=1_000, **fields):
    request = pb.ReceiveRequest(topic=topic, consumer_group=group, max_messages=max_messages, **fields)
    return list((await stub.Receive(request, timeout=2 * SECONDS)).messages)


async def receive_all(stub, count, topic="orders", **fields):
    """Return `count` messages, or more if a reply has more."""
    found = []
    async with asyncio.timeout(SECONDS):
        while len(found) < count:
            found += await receive(stub, topic, wait_ms=10_000, **fields)
    return found


def ack(stub, *received):
    return stub.Ack(pb.AckRequest(receipts=[each.receipt for each in received]), timeout=SECONDS)


def nack(stub, *received, **fields):
    return stub.Nack(pb.NackRequest(receipts=[each.receipt for each in received], **fields), timeout=SECONDS)


def release(stub, *received, **fields):
    return stub.Release(pb.ReleaseLeaseRequest(receipts=[each.receipt for each in received], **fields), timeout=SECONDS)


def extend(stub, *received, **fields):
    return stub.Extend(pb.ExtendLeaseRequest(receipts=[each.receipt for each in received], **fields), timeout=SECONDS)


async def failure(call):
    """Return the name of a call's error, and whether it is definite."""
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        await call
    info = error_info(caught.value)
    return info.reason, info.metadata["definite"] == "true"


def bodies_by_id(messages):
    return {each.id: each.body for each in messages}


def expected(reply, messages):
    """Return what `bodies_by_id` gives once all messages of a send or prepare have arrived."""
    return dict(zip(reply.message_ids, [each.body for each in messages], strict=True))
