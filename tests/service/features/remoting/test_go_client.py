"""Where rocketmq-client-go differs from the Java client."""

import asyncio
import json

from tallymq.service.core.access.authorizer import SYSTEM
from tallymq.service.features.remoting.front.codes import Code, Reply
from tallymq.service.features.remoting.front.frames import BINARY
from tallymq.txn.model.access import Grant
from tests.service.core.identity.support import Users
from tests.service.features.remoting.raw import properties_text, stored_in
from tests.support.service.rocketmq import COMMIT, HALF, new_user

LANGUAGE_AT, GO_NUMBER = 10, 9


def as_go(client, code, body=b"", **fields):
    def frame_of(opaque):
        frame = bytearray(client.frame(code, body, opaque, 0, **fields))
        frame[LANGUAGE_AT] = GO_NUMBER
        return frame

    return client.ask(frame_of)


async def test_the_members_are_listed_on_a_connection_that_has_had_no_heartbeat(client, connect):
    await client.beat()
    assert await client.members() == [client.id]
    reply = await as_go(await connect(encoding=BINARY), Code.MEMBERS, consumerGroup="readers")
    assert json.loads(reply.body) == {"consumerIdList": [client.id]}


async def test_an_error_that_the_client_would_take_for_a_success_is_not_sent(connect):
    go = await connect(encoding=BINARY)
    await go.fill(b"fails")
    await go.beat()
    (message,) = await go.read()
    place = {"originTopic": "orders", "offset": message.position}
    failing = [
        asyncio.create_task(as_go(go, Code.SEND_BACK, group="no name", **place)),
        asyncio.create_task(as_go(go, Code.MEMBERS, consumerGroup="no name")),
    ]
    assert (await as_go(go, Code.STORED_OFFSET, consumerGroup="no name")).code != Reply.OK
    assert (await as_go(go, Code.SEND_BACK, group="readers", **place)).code == Reply.OK
    assert [each.cancel() for each in failing] == [True, True]


async def test_a_check_can_be_answered_from_the_properties_of_its_message(connect):
    client = await connect(encoding=BINARY)
    await as_go(client, Code.SEND, b"half", b="orders", i=properties_text(HALF | {"UNIQ_KEY": "A"}))
    (asked,) = stored_in((await client.next(Code.CHECK_TRANSACTION)).body)
    await client.ok(Code.END_TRANSACTION, transactionId=asked.properties["__transactionId__"], commitOrRollback=COMMIT)
    await client.beat()
    (message,) = await client.read()
    assert (message.body, message.properties["__transactionId__"]) == (b"half", "A")


async def test_a_tenants_producer_group_needs_no_namespace(node, admin, connect):
    await admin.tenants.create_tenant(SYSTEM, "acme", {})
    await admin.topics.create_topic(SYSTEM, "acme/orders", 1)
    key = await new_user(admin, "acme/shop", *(Grant(each, "tenant", "acme") for each in ("publish", "decide")))
    await Users(node).enforce()
    sender, restarted = await connect(key, BINARY), await connect(key, BINARY)
    half = {"topic": "acme%orders", "properties": properties_text({"UNIQ_KEY": "A", **HALF})}
    assert (await as_go(sender, Code.SEND_WITH_LONG_NAMES, b"half", **half)).code == Reply.OK
    sender.close()
    beat = {"clientID": restarted.id, "producerDataSet": [{"groupName": "shop"}]}
    await as_go(restarted, Code.HEARTBEAT, json.dumps(beat).encode())
    (asked,) = stored_in((await restarted.next(Code.CHECK_TRANSACTION)).body)
    assert (asked.topic, asked.properties["PGROUP"]) == ("acme%orders", "shop")
