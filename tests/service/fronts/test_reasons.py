"""Text that only describes a failure is clipped and made valid, and never fails its call."""

import pytest

from tallymq.proto import admin_pb2, broker_pb2, messaging_pb2
from tests.service.core.simple.calls import message, prepare, receive, send
from tests.support.service.running import SECONDS, running

pytestmark = pytest.mark.sample(1, rest="long")

MARK = "MARK"
CASES = {
    "long": ("é" * 600, b"", "é" * 510 + "\u2026"),
    "above the request limit": ("r" * (2 << 20), b"", "r" * 1_021 + "\u2026"),
    # Node.js encodes half a surrogate pair like this.
    "invalid": (f"cut {MARK}", b"\xed\xa0\xbd!", "cut \ufffd\ufffd\ufffd!"),
}


@pytest.fixture
async def node(tmp_path):
    async with running(tmp_path, instant=True) as started:
        await started.create_topic("orders", 1)
        yield started


async def simple_nack(node, reason, encode):
    (leased,) = await receive(node.simple)
    request = broker_pb2.NackRequest(receipts=[leased.receipt], reason=reason, dead_letter=True)
    await node.channel.unary_unary("/tallymq.v1.Broker/Nack")(encode(request), timeout=SECONDS)


async def native_request(node, reason):
    fetch = messaging_pb2.FetchRequest(consumer_group="readers", topic="orders", consumer=1)
    (delivery,) = (await node.messaging.Fetch(fetch, timeout=SECONDS)).deliveries
    ranges = [{"topic": "orders", "lease": delivery.lease, "count": 1}]
    return messaging_pb2.NegativeAcknowledgeRequest(
        consumer_group="readers", ranges=ranges, reason=reason, dead_letter=True
    )


async def native_nack(node, reason, encode):
    await node.raw("NegativeAcknowledge", encode(await native_request(node, reason)))


async def streamed_nack(node, reason, encode):
    start = messaging_pb2.SubscribeRequest(start={"consumer_group": "readers", "topic": "orders", "consumer": 1})
    nack = messaging_pb2.SubscribeRequest(correlation=1, negative_acknowledge=await native_request(node, reason))
    subscribe = node.channel.stream_stream("/tallymq.v1.Messaging/Subscribe")
    assert [each async for each in subscribe(iter([start.SerializeToString(), encode(nack)]), timeout=SECONDS)]


@pytest.mark.parametrize("nack", [simple_nack, native_nack, streamed_nack])
@pytest.mark.parametrize("case", CASES)
async def test_no_reason_fails_a_nack(node, nack, case):
    reason, invalid, stored = CASES[case]
    await send(node.simple, message())
    await nack(node, reason, lambda request: request.SerializeToString().replace(MARK.encode(), invalid))
    request = admin_pb2.BrowseDeadLettersRequest(group="readers", topic="orders")
    (letter,) = (await node.admin.BrowseDeadLetters(request, timeout=SECONDS)).dead_letters
    assert letter.reason == stored


async def test_a_long_reason_does_not_fail_an_operators_decision(node):
    prepared = await prepare(node.simple, message())
    request = admin_pb2.DecideTransactionRequest(
        transaction_id=bytes.fromhex(prepared.id), operator="ann", reason="r" * 256
    )
    reply = await node.admin.DecideTransaction(request, timeout=SECONDS)
    assert reply.transaction.decided_by == f"operator ann: {'r' * 252}\u2026"
