"""Topics that clients create, and the requests of `mqadmin`. tests/rocketmq runs the program itself."""

import asyncio
import json
import time

import pytest

from tallymq.service.core.access.authorizer import SYSTEM
from tallymq.service.core.admin.transactions.handlers import TransactionFilter
from tallymq.service.features.remoting.front.codes import Code, Reply
from tests.service.features.remoting.raw import stored_in

creating = pytest.mark.parametrize("settings", [{"rocketmq_create_topics": "true"}])


async def queues_of(client, topic):
    reply = await client.call(Code.ROUTE, topic=topic)
    return json.loads(reply.body)["queueDatas"][0]["writeQueueNums"] if reply.code == Reply.OK else None


def update(client, topic, queues, **fields):
    return client.call(Code.UPDATE_TOPIC, topic=topic, readQueueNums=queues, writeQueueNums=queues, **fields)


async def test_a_send_creates_no_topic_by_default(client):
    assert ((await client.send(topic="new")).code, await queues_of(client, "new")) == (Reply.NO_TOPIC, None)


@creating
async def test_concurrent_first_sends_create_their_topic(client):
    assert (await queues_of(client, "TBW102"), await queues_of(client, "new")) == (8, None)
    await asyncio.gather(*(client.ok(Code.SEND, b"a", b="new", d=queues) for queues in (2, 2, 3, 2)))
    assert (await queues_of(client, "new"), await client.offset(Code.END_OFFSET, topic="new")) == (2, 4)


@creating
async def test_names_may_have_every_character_that_rocketmq_allows(client):
    names = ["a|b", "a%b%c", "%a", "a%"]
    for name in names:
        await client.fill(name.encode(), topic=name)
        await client.beat(name, name)
        assert [each.body for each in await client.read(topic=name, group=name)] == [name.encode()]
    assert set(names) < set(json.loads((await client.ok(Code.TOPICS)).body)["topicList"])


async def test_a_topic_is_created_grown_and_deleted_but_never_shrunk_or_restricted(client):
    steps = [await update(client, "new", queues) for queues in (2, 2, 3, 1)] + [await update(client, "new", 3, perm=4)]
    assert [each.code == Reply.OK for each in steps] == [True, True, True, False, False]
    assert (await client.call(Code.DELETE_ROUTE, topic="new")).code == Reply.NOT_SUPPORTED
    assert await queues_of(client, "new") == 3
    for code in (Code.DELETE_TOPIC, Code.DELETE_TOPIC, Code.DELETE_ROUTE):
        await client.ok(code, topic="new")
    assert await queues_of(client, "new") is None


async def test_a_message_is_found_by_its_id_and_any_key_also_while_it_is_in_doubt(admin, client):
    async def find(key, **period):
        reply = await client.call(Code.FIND_MESSAGES, topic="orders", key=key, **period)
        return [each.body for each in stored_in(reply.body)]

    await client.fill(b"mentions A1 and last")
    await client.fill(b"wanted", queue=1, UNIQ_KEY="A1", KEYS="k " * 20 + "last")
    assert [await find("A1"), await find("last"), await find("A1", endTimestamp=1)] == [[b"wanted"], [b"wanted"], []]
    await client.fill(b"half", UNIQ_KEY="A2", TRAN_MSG="true")
    assert len((await admin.transactions.list_transactions(SYSTEM, TransactionFilter(key="A2"))).transactions) == 1


async def test_a_reset_skips_messages_only_by_force(client):
    await client.fill(b"a", b"b")
    await client.commit(1)
    later_ms = int(time.time() + 30) * 1_000
    for time_ms, force, offset in ((later_ms, "false", 1), (later_ms, "true", 2), (0, "false", 0)):
        await client.call(Code.RESET_OFFSETS, group="readers", topic="orders", timestamp=time_ms, isForce=force)
        progress = await client.ok(Code.PROGRESS, consumerGroup="readers")
        assert b'"brokerOffset":2,"consumerOffset":%d,' % offset in progress.body
