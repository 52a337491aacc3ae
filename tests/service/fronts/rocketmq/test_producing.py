"""Routes, sending and transactions."""

import asyncio
import gzip
import hashlib
import time

import grpc
import pytest

from tallymq.proto import broker_pb2, messaging_pb2
from tallymq.proto import rocketmq_pb2 as pb
from tallymq.service.core.access.authorizer import SYSTEM, Principal
from tallymq.service.core.simple.model import Message
from tallymq.service.fronts.rocketmq.messages import BODY_BYTES_MAX, PROPERTIES_MAX, timestamp
from tallymq.service.fronts.rocketmq.service import NOT_SERVED
from tests.service.fronts.rocketmq.support import ENDPOINTS, Client, half, message, named, next_check
from tests.support.service.running import SECONDS, error_info
from tests.support.waiting import until

IN_AN_HOUR = timestamp(int(time.time() + 3_600) * 1_000)


async def test_a_route_has_the_clients_own_endpoints_and_the_types_that_the_topic_takes(client):
    (unordered,), (ordered,) = [(await client.route(each)).message_queues for each in ("orders", "accounts")]
    assert unordered.broker.endpoints == ENDPOINTS
    assert set(unordered.accept_message_types) == {pb.NORMAL, pb.DELAY, pb.TRANSACTION, pb.PRIORITY}
    assert ordered.accept_message_types == [pb.FIFO]
    assert (await client.route("missing")).status.code == pb.TOPIC_NOT_FOUND
    assert (await client.route(endpoints=None)).status.code == pb.ILLEGAL_ACCESS_POINT


async def test_a_message_comes_back_as_it_was_sent(client):
    body, sent_at = gzip.compress(b"zipped"), timestamp(1_700_000_000_123)
    system = {"message_id": "01AB", "tag": "paid", "keys": ["b", "a"], "body_encoding": pb.GZIP, "priority": 7}
    system |= {"born_host": "shop", "born_timestamp": sent_at, "trace_context": "00-1", "delivery_timestamp": sent_at}
    given = message(body=body, properties={"city": "北京", "empty": ""}, message_type=pb.DELAY, **system)
    await client.store(given)
    (received,) = await client.receive()
    assert (received.topic, received.body, received.user_properties) == (given.topic, body, given.user_properties)
    assert {name: getattr(received.system_properties, name) for name in system} == system
    assert received.system_properties.message_type == pb.DELAY
    assert received.system_properties.body_digest.checksum == hashlib.md5(body).hexdigest().upper()


@pytest.mark.long
async def test_the_largest_message_fits_with_the_most_properties(client):
    properties = {f"{number:03}": "v" * 250 for number in range(PROPERTIES_MAX)}
    keys = [f"{number:0255}" for number in range(16)]
    await client.store(message(body=bytes(BODY_BYTES_MAX), properties=properties, keys=keys, born_host="h"))
    (received,) = await client.receive()
    assert (len(received.body), received.user_properties) == (BODY_BYTES_MAX, properties)


async def test_a_retry_is_stored_once_although_its_born_time_differs(client):
    for make in (message, half):
        name = make.__name__
        first, again = [await client.store(make(message_id=name, born_timestamp=timestamp(ms))) for ms in (1, 2)]
        assert first == again
    assert await client.end(first.transaction_id, pb.COMMIT) == pb.OK
    assert len(await client.receive(wanted=2)) == 2
    assert await client.poll() == (pb.MESSAGE_NOT_FOUND, [])
    assert (await client.send(message(message_id="message", body=b"other"))).status.code == pb.ILLEGAL_MESSAGE_ID


async def test_two_producers_may_use_the_same_message_id(node):
    # An id consists of a MAC address, a process id, the second and a counter, all of which containers can share.
    for name, body in (("first", b"same"), ("second", b"same"), ("third", b"other")):
        await Client(node.channel, name).store(message(message_id="01AB", body=body))
    received = await Client(node.channel).receive(wanted=3)
    assert sorted(each.body for each in received) == [b"other", b"same", b"same"]


async def test_concurrent_calls_share_frames_and_their_retries_find_their_own_records(node, client):
    simple = node.node.parts.core.simple
    messages = [Message("orders", str(number).encode()) for number in range(40)]

    def store(number):
        if number % 2:
            return simple.send_one(Principal(), messages[number], request_id=str(number))
        return simple.prepare_reserved(Principal(), "shop", messages[number], request_id=str(number))

    first = await asyncio.gather(*map(store, range(30)))
    assert len({each[:24] for each in first[1::2]}) < 15
    again = await asyncio.gather(*map(store, [*range(40), 39]))
    assert (again[:30], again[-1], len(set(again))) == (first, again[39], 40)
    for number in range(0, 40, 2):
        assert await client.end(again[number], pb.COMMIT if number % 4 else pb.ROLLBACK) == pb.OK
    received = {int(each.body): each.system_properties.message_id for each in await client.receive(wanted=30)}
    assert received.keys() == {number for number in range(40) if number % 4}
    assert all(received[number] == again[number] for number in range(1, 40, 2))


async def test_illegal_messages_get_their_codes_and_change_nothing(node, client):
    cases = [
        *[(pb.ILLEGAL_TOPIC, message(each)) for each in ("", "a b", "acme/orders", "t" * 128, "%DLQ%readers")],
        (pb.TOPIC_NOT_FOUND, message("missing")),
        (pb.MESSAGE_BODY_EMPTY, message(body=b"")),
        (pb.MESSAGE_BODY_TOO_LARGE, message(body=bytes(BODY_BYTES_MAX + 1))),
        *[(pb.ILLEGAL_MESSAGE_ID, message(message_id=each)) for each in ("", "a\n", "i" * 129)],
        *[(pb.ILLEGAL_MESSAGE_TAG, message(tag=each)) for each in ("a|b", " ", "a\0")],
        *[(pb.ILLEGAL_MESSAGE_KEY, message(keys=each)) for each in ([" "], ["k"] * 4_097)],
        *[(pb.ILLEGAL_MESSAGE_GROUP, message("accounts", message_group=each)) for each in (" ", "g" * 1_025)],
        (pb.ILLEGAL_MESSAGE_GROUP, message("accounts", message_type=pb.FIFO)),
        (pb.MESSAGE_PROPERTY_CONFLICT_WITH_TYPE, message("accounts")),
        (pb.MESSAGE_PROPERTY_CONFLICT_WITH_TYPE, message(message_type=pb.FIFO, message_group="g")),
        *[(pb.ILLEGAL_MESSAGE_PROPERTY_KEY, message(properties={each: "v"})) for each in ("", "rocketmq-type")],
        (pb.MESSAGE_PROPERTIES_TOO_LARGE, message(properties={"p": "v" * 40_000})),
        (pb.MESSAGE_PROPERTIES_TOO_LARGE, message(properties={str(each): "v" for each in range(PROPERTIES_MAX + 1)})),
        (pb.ILLEGAL_DELIVERY_TIME, message(message_type=pb.DELAY)),
        *[(pb.ILLEGAL_DELIVERY_TIME, message(delivery_timestamp={"seconds": s})) for s in (-1, 1 << 34, 1 << 62)],
        *[(pb.BAD_REQUEST, message(**{name: -1})) for name in ("priority", "body_encoding", "message_type")],
        (pb.NOT_IMPLEMENTED, message(message_type=pb.LITE)),
        (pb.BAD_REQUEST,),
        (pb.BAD_REQUEST, half(), half()),
        (pb.ILLEGAL_MESSAGE_TAG, message(), message(tag="a|b")),
    ]
    before = node.state()
    assert [(await client.send(*messages)).status.code for _, *messages in cases] == [each[0] for each in cases]
    assert (await client.call("SendMessage", b"\xff")).status.code == pb.BAD_REQUEST
    assert (await Client(node.channel, name="").send(message())).status.code == pb.CLIENT_ID_REQUIRED
    assert {(await client.call(each, b"")).status.code for each in NOT_SERVED} == {pb.NOT_IMPLEMENTED}
    assert node.state() == before


async def test_a_recall_needs_the_handle_of_a_delayed_message_of_its_topic(client, admin):
    async def recall(handle, topic="orders"):
        request = pb.RecallMessageRequest(topic=named(topic), recall_handle=handle)
        return await client.call("RecallMessage", request, pb.RecallMessageResponse)

    entry = await client.store(message(message_type=pb.DELAY, delivery_timestamp=IN_AN_HOUR))
    for wrong in (await recall("garbage"), await recall(entry.recall_handle, "accounts")):
        assert wrong.status.code == pb.BAD_REQUEST
    assert [(await recall(entry.recall_handle)).message_id for _ in range(2)] == [entry.message_id] * 2
    late = await client.store(message(message_type=pb.DELAY, delivery_timestamp=timestamp(1_000)))
    assert (await recall(late.recall_handle)).status.code == pb.BAD_REQUEST
    assert not (await admin.delayed.list_delayed_messages(SYSTEM, "orders")).messages


async def test_the_first_decision_wins_and_no_resolution_decides_nothing(node, client):
    identifier = (await client.store(half())).transaction_id
    request = broker_pb2.PrepareTransactionRequest(producer_group="orders", messages=[{"topic": "orders"}])
    native = (await node.simple.Prepare(request, timeout=SECONDS)).transaction_id
    for wrong, topic in (("", "orders"), ("garbage", "orders"), (native, "orders"), (identifier, "accounts")):
        assert await client.end(wrong, pb.COMMIT, topic) == pb.INVALID_TRANSACTION_ID
    codes = [await client.end(identifier, each) for each in (0, 7, pb.ROLLBACK, pb.ROLLBACK, pb.COMMIT)]
    assert codes == [pb.OK, pb.BAD_REQUEST, pb.OK, pb.OK, pb.PRECONDITION_FAILED]


async def test_a_check_goes_to_the_original_producer_and_then_to_the_topics_others(node):
    original, other = Client(node.channel, "original"), Client(node.channel, "other")
    others = await other.producer("orders")
    # It lists no topic, but gets the checks of one that it uses.
    own = await original.producer()
    sent = {(await original.store(half(check_after_ms=1_000))).message_id for _ in range(4)}
    for stream in (own, others):
        checked = set()
        while checked != sent:
            checked.add((await next_check(stream)).message.system_properties.message_id)
        if stream is own:
            # Nothing precedes the answer to these settings.
            await others.write(pb.TelemetryCommand(settings={"publishing": {}}))
            assert (await others.read()).HasField("settings")
        stream.cancel()
    await until(lambda: not node.node.parts.data.checks.sessions.numbers())


async def test_producers_take_turns_at_the_checks_of_one_that_is_gone(node, client):
    # Otherwise a producer without a checker could get all of them.
    streams = [await Client(node.channel, name).producer("orders") for name in ("first", "second")]
    reads = [asyncio.ensure_future(next_check(each)) for each in streams]
    await client.store(half(check_after_ms=1_000))
    await asyncio.wait(reads, return_when=asyncio.FIRST_COMPLETED)
    # Had the same producer got this one too, it would also get every repeat of both.
    await client.store(half(check_after_ms=1_000))
    assert all(each.transaction_id for each in await asyncio.gather(*reads))


async def test_a_client_that_names_its_group_cannot_use_a_reserved_one(node):
    group = "orders%rocketmq"
    hello = messaging_pb2.SessionRequest(hello={"producer_group": group, "instance": 1})
    header = {"topic": "orders", "record_lengths": [0]}
    frame = messaging_pb2.PrepareRequest(
        producer_group=group, batches=[{"header": header, "records": {"records": [{}]}}]
    )
    calls = (
        node.simple.Checks(broker_pb2.ChecksRequest(producer_group=group)).read(),
        node.messaging.Session(iter([hello])).read(),
        node.messaging.Prepare(frame),
    )
    for call in calls:
        with pytest.raises(grpc.aio.AioRpcError) as raised:
            await asyncio.wait_for(call, SECONDS)
        assert error_info(raised.value).reason == "ILLEGAL_NAME"


async def test_a_draining_node_ends_the_telemetry_stream(node, client):
    stream = await client.producer("orders")
    node.node.parts.core.draining.begun.set()
    assert (await stream.read()).status.code == pb.HA_NOT_AVAILABLE
    assert await stream.read() is grpc.aio.EOF


async def test_a_checkers_rollback_is_held_back_for_a_connected_sender(client):
    stream = await client.producer("orders")
    identifier = (await client.store(half())).transaction_id
    assert await client.end(identifier, pb.ROLLBACK, source=pb.SOURCE_SERVER_CHECK) == pb.OK
    assert await client.end(identifier, pb.COMMIT, source=pb.SOURCE_CLIENT) == pb.OK
    stream.cancel()


@pytest.mark.parametrize("settings", [{"rocketmq_create_topics": "true"}])
async def test_a_first_send_creates_a_topic_of_its_type_with_any_name_keys_and_tag(client):
    async def types():
        return set((await client.route("a%b")).message_queues[0].accept_message_types)

    assert await types() > {pb.FIFO, pb.NORMAL}
    sent = {"tag": "t" * 300, "keys": list("abcdefghijklmnopqrst")}
    await client.store(message("a%b", message_type=pb.FIFO, message_group="lilei", **sent))
    (got,) = await client.receive("a%b", "c|d", filter_expression=pb.FilterExpression(expression=sent["tag"]))
    assert (await types(), got.topic.name) == ({pb.FIFO}, "a%b")
    assert {"tag": got.system_properties.tag, "keys": got.system_properties.keys} == sent


@pytest.mark.long
async def test_a_checkers_rollback_is_held_back_although_its_client_names_no_source(client):
    stream = await client.producer("orders")
    sent = await client.store(half(check_after_ms=1_000))
    asked = (await next_check(stream)).transaction_id
    assert [await client.end(asked, each) for each in (0, pb.ROLLBACK)] == [pb.OK] * 2
    assert await client.end(sent.transaction_id, pb.COMMIT) == pb.OK
    assert len(await client.receive()) == 1
    stream.cancel()


async def test_a_batch_may_have_more_than_a_thousand_messages(client):
    reply = await client.send(*[message() for _ in range(1_500)])
    assert (reply.status.code, len(reply.entries)) == (pb.OK, 1_500)
