"""Where rocketmq-client-go differs from the Java client."""

import asyncio
import json

from tallymq.service.features.remoting.front.codes import Code, Reply
from tallymq.service.features.remoting.front.frames import BINARY
from tests.service.features.remoting.raw import stored_in
from tests.service.features.remoting.test_producing import COMMIT, HALF

LANGUAGE_AT, GO_NUMBER = 10, 9


def as_go(client, code, **fields):
    def frame_of(opaque):
        frame = bytearray(client.frame(code, b"", opaque, 0, **fields))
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


async def test_a_check_can_be_answered_from_the_properties_of_its_message(client):
    await client.send(b"half", **HALF)
    (asked,) = stored_in((await client.next(Code.CHECK_TRANSACTION)).body)
    await client.ok(Code.END_TRANSACTION, transactionId=asked.properties["__transactionId__"], commitOrRollback=COMMIT)
    await client.beat()
    (message,) = await client.read()
    assert (message.body, "__transactionId__" in message.properties) == (b"half", False)
