"""A consumer of the simple API can ask for decompressed bodies. The channel has gRPC's default limit of 4 MiB."""

import grpc
import pytest

from tallymq.proto import broker_pb2, broker_pb2_grpc
from tallymq.proto.broker_logic.batches import RECORD_BYTES_MAX
from tests.service.core.simple.calls import receive, receive_all
from tests.support.service.publishing import compressed, publish_records
from tests.support.service.running import SECONDS


@pytest.fixture
async def stub(node):
    async with grpc.aio.insecure_channel(str(node.node.address)) as channel:
        yield broker_pb2_grpc.BrokerStub(channel)


async def read_all(stub, count):
    found, request = [], broker_pb2.BroadcastRequest(topic="orders", start_at_earliest=True)
    request.max_messages, request.decompress = 1_000, True
    while len(found) < count:
        page = await stub.Read(request, timeout=SECONDS)
        found += page.messages
        request.cursor = page.cursor
    return found


@pytest.mark.long
async def test_bodies_that_outgrow_a_reply_come_in_later_ones_without_using_attempts(node, stub):
    bodies = [bytes([number]) * 900_000 for number in range(6)] + [b"small", b"x" * RECORD_BYTES_MAX]
    headers = [{"name": "h", "value": b"v" * 32_000}]
    records = [compressed(body, ("zstd", "lz4")[place % 2], headers=headers) for place, body in enumerate(bodies)]
    await publish_records(node, *records)
    received = sorted(await receive_all(stub, len(bodies), decompress=True), key=lambda each: each.offset)
    assert {each.attempt for each in received} == {1}
    for found in (received, await read_all(stub, len(bodies))):
        assert [(each.compression, each.body) for each in found] == [("", body) for body in bodies]


async def test_a_damaged_or_huge_body_stays_compressed_and_holds_up_nothing(node, stub):
    cut, understated, huge = (compressed(b"x" * size) for size in (5_000, 5_000, RECORD_BYTES_MAX + 1))
    cut.body, understated.plain_bytes = cut.body[:-3], 10
    await publish_records(node, cut, understated, huge, compressed(b"y" * 5_000))
    expected = [("zstd", cut.body), ("zstd", understated.body), ("zstd", huge.body), ("", b"y" * 5_000)]
    for found in (await receive(stub, decompress=True), await read_all(stub, 4)):
        assert [(each.compression, each.body) for each in found] == expected
