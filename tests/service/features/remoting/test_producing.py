"""Routes, sends, transactions, and messages on their way to and from the gRPC front."""

import asyncio
import gzip
import json
import time
import zlib
from compression import zstd

import lz4.frame
import pytest

from tallymq.proto import rocketmq_pb2 as pb
from tallymq.service.core.access.authorizer import SYSTEM
from tallymq.service.core.errors import Refused
from tallymq.service.core.simple.model import Message
from tallymq.service.features.remoting.front import tickets
from tallymq.service.features.remoting.front.codes import Code, Reply
from tallymq.service.features.remoting.front.frames import BINARY
from tallymq.service.features.remoting.front.incoming import Origin, Sent, message_of
from tallymq.service.features.remoting.front.outgoing import OMITTED
from tests.service.features.remoting.raw import batch_of, naming, stored_in
from tests.service.fronts.rocketmq import support as grpc_front
from tests.support.service.rocketmq import COMMIT, HALF, ROLLBACK, decide

COMPRESSORS = {0x1: zlib.compress, 0x301: zlib.compress, 0x101: lz4.frame.compress, 0x201: zstd.compress}


async def test_a_route_names_the_address_that_was_dialled_and_the_real_queues(client, port):
    routes = [json.loads((await client.ok(Code.ROUTE, topic=each)).body) for each in ("accounts", "TBW102")]
    assert [each["brokerDatas"][0]["brokerAddrs"] for each in routes] == [{"0": f"127.0.0.1:{port}"}] * 2
    assert [[queues["readQueueNums"] for queues in each["queueDatas"]] for each in routes] == [[4], []]
    for topic in ("missing", "%DLQ%", "a/b", "a%b%c", "x" * 128, ""):
        assert (await client.call(Code.ROUTE, topic=topic)).code == Reply.NO_TOPIC


@pytest.mark.parametrize("settings", [{"advertise_rocketmq_remoting": "mq.example.com:9876"}])
async def test_a_route_names_the_advertised_address(client):
    assert b'"brokerAddrs":{"0":"mq.example.com:9876"}' in (await client.ok(Code.ROUTE, topic="orders")).body


async def test_concurrent_sends_and_batches_go_to_their_queue_and_learn_their_offsets(connect):
    client = await connect(encoding=BINARY)
    bodies = [b"%d" % number for number in range(8)]
    sent = await asyncio.gather(*(client.send(body, queue=1, UNIQ_KEY="same") for body in bodies))
    batch = await client.ok(Code.SEND_BATCH, batch_of(b"a", b"b", TAGS="pair"), b="orders", e=1)
    await client.ok(Code.SEND_WITH_LONG_NAMES, b"go", topic="orders", queueId=1, flag=-7)
    found = await client.read(queue=1, where="")
    assert [found[int(each.fields["queueOffset"])].body for each in sent] == bodies
    assert [int(each[16:], 16) for each in batch.fields["msgId"].split(",")] == [each.position for each in found[8:10]]
    assert [(each.body, each.flag, each.properties.get("TAGS")) for each in found[9:]] == [
        (b"b", 0, "pair"),
        (b"go", -7, None),
    ]


async def test_on_a_topic_ordered_by_key_a_message_stays_in_its_queue_or_follows_its_sharding_key(client):
    assert [(await client.send(topic="accounts", queue=each)).fields["queueId"] for each in range(4)] == list("0123")
    keyed = [await client.send(topic="accounts", queue=each, SHARDING_KEY="lilei") for each in range(4)]
    assert len({each.fields["queueId"] for each in keyed}) == 1


async def test_a_compressed_body_is_stored_plain_unless_it_is_cut_or_too_large(client):
    body = b"compressible " * 1_000
    for flag, compress in COMPRESSORS.items():
        await client.fill(compress(body), system_flag=flag)
        for wrong in (compress(body)[:-5], compress(body) * 2, compress(bytes(5 << 20)), b"plain"):
            assert (await client.send(wrong, system_flag=flag)).code == Reply.ILLEGAL_MESSAGE
    assert [each.body for each in await client.read(where="")] == [body] * 4


async def test_delay_levels_and_timers_set_the_delivery_time(node, client):
    origin = Origin(node.node.parts.cluster.topic("orders"), 0, "", 0, 1_000_000)

    def delay_s(**properties):
        return (message_of(Sent(properties, b"", 0), origin).delivery_time_ms or origin.now_ms) // 1_000 - 1_000

    minutes = [60 * each for each in (1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 20, 30, 60, 120, 120)]
    assert [delay_s(DELAY=str(level)) for level in range(20)] == [0, 1, 5, 10, 30, *minutes]
    assert [delay_s(TIMER_DELAY_SEC="7"), delay_s(TIMER_DELAY_MS="8000"), delay_s(TIMER_DELIVER_MS="1009000")] == [
        7,
        8,
        9,
    ]
    await client.fill(b"never", DELAY="18")
    await client.fill(b"soon", TIMER_DELIVER_MS=time.time_ns() // 1_000_000 + 50)
    assert [each.body for each in await client.read(where="")] == [b"soon"]


async def test_an_illegal_send_is_refused_with_a_reason_and_stores_nothing(node, client):
    before = node.state()
    for refused, reason in (
        (client.send(DELAY="soon"), "DELAY is missing or is not a number"),
        (client.send(TIMER_DELAY_SEC=1 << 62), "DELIVERY_TIME_TOO_FAR"),
        (client.send(KEYS="key " * 9_000), "HEADERS_TOO_LARGE"),
        (client.send(**{"rocketmq-type": "FIFO"}), "is reserved"),
        (client.send(**{f"p{number}": "v" for number in range(300)}), "at most 128 properties"),
        (client.send(bytes(4 << 20)), "BATCH_TOO_LARGE"),
        (client.send(topic="%RETRY%readers"), "only messages that were consumed here"),
        (client.call(Code.SEND_BATCH, batch_of(b"a", b"b")[:-1], b="orders"), "The batch is malformed"),
        (client.call(Code.SEND_BATCH, batch_of(b"a", **HALF), b="orders"), "cannot be transactional"),
    ):
        reply = await refused
        assert (reply.code, reason in reply.remark) == (Reply.ILLEGAL_MESSAGE, True), reply.remark
    assert node.state() == before


async def test_a_half_message_that_is_sent_again_after_its_rollback_can_be_committed(client):
    """The first reply was lost, and a check found no local transaction. The application then tries again."""
    for decision in (ROLLBACK, COMMIT):
        assert (await decide(client, await client.send(UNIQ_KEY="A", **HALF), decision)).code == Reply.OK
    assert len(await client.read(where="")) == 1


async def test_the_first_decision_on_a_half_message_is_final(client):
    first, dropped = [await client.send(body, **HALF) for body in (b"kept", b"dropped")]
    assert (await decide(client, first, 0)).code == Reply.OK
    assert (await client.pull(where="")).code == Reply.NOTHING_NEW
    steps = ((dropped, ROLLBACK), (dropped, COMMIT), (first, COMMIT), (first, COMMIT))
    assert [(await decide(client, *each)).code for each in steps] == [Reply.OK, Reply.ERROR, Reply.OK, Reply.OK]
    (found,) = await client.read(where="")
    assert (found.body, found.properties["TRAN_MSG"]) == (b"kept", "true")
    assert found.properties["UNIQ_KEY"] == first.fields["transactionId"]


async def test_a_decision_counts_although_its_client_closes_at_once(connect):
    producer, consumer = await connect(), await connect()
    sent = await producer.send(**HALF)
    producer.writer.write(producer.frame(Code.END_TRANSACTION, **naming(sent), commitOrRollback=COMMIT))
    producer.close()
    assert len(await consumer.read(where="")) == 1


async def test_a_check_goes_to_its_own_producer_and_then_to_the_group_but_never_to_another_protocol(node, connect):
    stays, leaves, other = await connect(), await connect(), await connect()
    for client, group in ((other, "others"), (stays, "shop")):
        await client.ok(Code.HEARTBEAT, {"clientID": client.id, "producerDataSet": [{"groupName": group}]})
    await leaves.send(b"half", UNIQ_KEY="A", **HALF)
    (asked,) = stored_in((await leaves.next(Code.CHECK_TRANSACTION)).body)
    assert (asked.body, asked.topic, asked.properties["PGROUP"], asked.properties["UNIQ_KEY"]) == (
        b"half",
        "orders",
        "shop",
        "A",
    )
    leaves.close()
    assert (await decide(stays, await stays.next(Code.CHECK_TRANSACTION), COMMIT)).code == Reply.OK
    assert other.told[Code.CHECK_TRANSACTION].empty()
    with pytest.raises(Refused, match="ILLEGAL_NAME"):
        await node.node.parts.core.simple.poll_checks(SYSTEM, "shop%remoting")


async def test_messages_cross_to_the_grpc_front_and_back(node, client):
    other = grpc_front.Client(node.channel)
    await client.fill(b"ours", UNIQ_KEY="A1", TAGS="paid", KEYS="a b", region="Zürich", WAIT="true")
    (got,) = await other.receive()
    system = got.system_properties
    assert (system.message_id, system.tag, system.keys, got.user_properties) == (
        "A1",
        "paid",
        ["a", "b"],
        {"region": "Zürich"},
    )
    theirs = grpc_front.message(tag="new", keys=["c", "d"], body_encoding=pb.GZIP)
    theirs.body, theirs.user_properties["n"] = gzip.compress(b"theirs"), "1"
    await other.store(theirs)
    pulls = [await client.pull(queue=queue, group="ours", where="n = 1") for queue in range(2)]
    (found,) = [each for reply in pulls for each in stored_in(reply.body)]
    expected = {"UNIQ_KEY": theirs.system_properties.message_id, "TAGS": "new", "KEYS": "c d", "n": "1"}
    assert (found.body, expected.items() <= found.properties.items()) == (b"theirs", True)


async def test_properties_that_the_protocol_cannot_carry_are_left_out_and_counted(node, client):
    headers = {"binary": "a\x02TAGS\x01b", "large": "x" * 32_680, "small": "kept", "rocketmq-flag": "9" * 11}
    headers["rocketmq-dead-letter-attempts"] = "-1"
    await node.node.parts.core.simple.send_to_queue(SYSTEM, [Message("orders", b"a", headers=headers)], 0)
    (found,) = await client.read(where="")
    assert (found.properties[OMITTED], found.properties["small"], found.flag) == ("2", "kept", 0)
    assert "TAGS" not in found.properties


async def test_a_consumed_transactional_message_is_sent_on_as_a_plain_one_unless_it_begins_a_transaction(client):
    await decide(client, await client.send(**HALF), COMMIT)
    (consumed,) = await client.read(where="")
    await client.fill(b"half", group="bridge", **consumed.properties | {"PGROUP": "bridge"})
    await client.fill(b"plain", group="shop", **consumed.properties)
    await client.ok(Code.SEND_BATCH, batch_of(b"batched", **consumed.properties), a="shop", b="orders")
    assert [each.body for each in await client.read(1, where="")] == [b"plain", b"batched"]


@pytest.fixture
def forgetful(monkeypatch):
    monkeypatch.setattr(tickets, "REMEMBERED_MAX", 0)


async def test_a_server_that_did_not_prepare_a_message_finds_its_transaction(forgetful, client):
    sent = await asyncio.gather(*(client.send(b"%d" % number, **HALF) for number in range(4)))
    wrong = naming(sent[0]) | {"commitLogOffset": naming(sent[0])["commitLogOffset"] ^ 1}
    assert (await client.call(Code.END_TRANSACTION, commitOrRollback=COMMIT, **wrong)).code != Reply.OK
    assert (await decide(client, sent[2], COMMIT)).code == Reply.OK
    assert [each.body for each in await client.read(where="")] == [b"2"]


async def test_system_properties_are_delivered_and_filtered_as_they_were_sent(client):
    given = {"TAGS": "t" * 10_000, "KEYS": "k " * 20 + "x" * 300, "DELAY": "0", "TIMER_DELAY_MS": "1", "UNIQ_KEY": "A"}
    await client.fill(b"a", **given)
    (found,) = await client.read(where=" AND ".join(f"{name} = '{value}'" for name, value in given.items()))
    assert given.items() <= found.properties.items()
    await client.beat(tags=given["TAGS"])
    assert len(await client.read()) == 1


async def test_a_batch_may_have_more_than_a_thousand_messages(client):
    await client.ok(Code.SEND_BATCH, batch_of(*[b"a"] * 1_500), b="orders")
    assert await client.offset(Code.END_OFFSET) == 1_500
    assert len(await client.read(where="", maxMsgNums=50)) == 32


async def test_a_request_for_a_reply_is_refused_before_a_consumer_can_act_on_it(client):
    reply = await client.send(CORRELATION_ID="1", REPLY_TO_CLIENT=client.id, TTL="3000")
    assert (reply.code, await client.offset(Code.END_OFFSET)) == (Reply.NOT_SUPPORTED, 0)
