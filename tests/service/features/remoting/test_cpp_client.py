"""Where rocketmq-client-cpp, and the Python client built on it, differ from the Java client."""

import json
import struct

from tallymq.service.core.access.authorizer import SYSTEM
from tallymq.service.features.remoting.front.codes import Code, Reply
from tests.service.features.remoting.raw import stored_in


async def as_cpp(client, code, body=b"", **fields):
    def frame_of(opaque):
        header = json.dumps({"code": code, "language": "CPP", "opaque": opaque, "extFields": fields}).encode()
        return struct.pack(">II", 4 + len(header) + len(body), len(header)) + header + body

    reply = await client.ask(frame_of)
    assert reply.code == Reply.OK, reply.remark
    return reply


async def beat(client, *topics):
    consumer = {"groupName": "readers", "consumeFromWhere": 5, "consumeType": 1, "messageModel": 1}
    consumer["subscriptionDataSet"] = [{"topic": each, "subString": "*"} for each in topics]
    await client.ok(Code.HEARTBEAT, {"clientID": client.id, "consumerDataSet": [consumer]})


async def test_fields_and_constants_may_be_numbers(client):
    await as_cpp(client, Code.SEND_WITH_LONG_NAMES, b"a", topic="orders", queueId=1, flag=-3, batch=False)
    await beat(client, "orders")
    assert (await client.members(), await client.offset()) == ([client.id], None)
    assert [each.flag for each in await client.read(queue=1)] == [-3]


async def test_a_message_is_sent_back_without_its_topic_even_before_a_heartbeat(admin, client, connect):
    await beat(client, "orders", "accounts")
    for topic in ("accounts", "orders"):
        await client.fill(b"a", b"b", topic=topic)
        place = {"consumerGroup": "readers", "topic": topic, "queueId": 0, "queueOffset": 0}
        found = stored_in((await as_cpp(client, Code.PULL, maxMsgNums=2, **place)).body)
    for sender, message in zip((client, await connect()), found, strict=True):
        await as_cpp(sender, Code.SEND_BACK, group="readers", delayLevel=0, offset=message.position)
    status = await admin.groups.get_group(SYSTEM, "readers")
    assert {queue.topic: position.waiting for queue, position in status.queues if position.waiting} == {"orders": 2}
