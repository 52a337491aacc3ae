"""The pace of checks, and the rollback of a checker that has no fence."""

import asyncio

import pytest
from structlog.testing import capture_logs

from tallymq.service.core.access.authorizer import SYSTEM
from tallymq.service.features.remoting.front.codes import Code, Reply
from tallymq.txn.queries.transactions import Listed, listing
from tests.support.service.rocketmq import COMMIT, HALF, ROLLBACK, decide
from tests.support.service.running import SECONDS
from tests.support.waiting import until

UNKNOWN = 0


def in_doubt(node):
    shard = node.host.shards[node.node.parts.cluster.topic("orders").queue_shards[0]]
    return listing(shard.view, Listed.IN_DOUBT, (0, 0), 10)


@pytest.mark.long
@pytest.mark.parametrize("settings", [{"rocketmq_check_interval_ms": "30000"}])
async def test_checks_keep_their_interval_although_another_producer_connects(node, client, connect):
    await client.send(TRAN_MSG="true")
    await client.send(**HALF)
    await client.next(Code.CHECK_TRANSACTION)
    await (await connect()).ok(Code.HEARTBEAT, {"clientID": "new", "producerDataSet": [{"groupName": "shop"}]})
    await until(lambda: (half := in_doubt(node)[1]).next_check_ms - half.last_check_ms == 30_000)
    usual, early = in_doubt(node)
    assert (usual.next_check_ms - usual.prepared_ms, early.checks) == (30_000, 1)


@pytest.mark.long
async def test_a_checks_rollback_does_not_beat_the_commit_of_a_connected_sender(node, client):
    sent = await client.send(**HALF)
    check, (half,) = await client.next(Code.CHECK_TRANSACTION), in_doubt(node)
    await until(lambda: node.node.parts.cluster.clock_ms > half.prepared_ms + 2_100)
    assert [(await decide(client, *each)).code for each in ((check, ROLLBACK), (sent, COMMIT))] == [Reply.OK] * 2
    assert len(await client.read(where="")) == 1


@pytest.mark.long
@pytest.mark.parametrize("settings", [{"rocketmq_check_interval_ms": "30000"}])
async def test_a_sender_has_time_to_reconnect(client, connect):
    await client.ok(Code.HEARTBEAT, {"clientID": "other", "producerDataSet": [{"groupName": "shop"}]})
    sent = await (sender := await connect()).send(**HALF)
    sender.close()
    await decide(client, await client.next(Code.CHECK_TRANSACTION), ROLLBACK)
    assert (await decide(await connect(), sent, COMMIT)).code == Reply.OK


@pytest.mark.long
async def test_a_checks_rollback_counts_once_the_sender_is_gone(node, client, connect):
    await client.ok(Code.HEARTBEAT, {"clientID": "other", "producerDataSet": [{"groupName": "shop"}]})
    await (sender := await connect()).send(**HALF)
    sender.close()
    check = await client.next(Code.CHECK_TRANSACTION)
    async with asyncio.timeout(SECONDS):
        while in_doubt(node):
            await asyncio.gather(decide(client, check, ROLLBACK), client.pull(0, 200, where=""))
    assert await client.offset(Code.END_OFFSET) == 0


@pytest.mark.long
@pytest.mark.parametrize("settings", [{"rocketmq_rollback_hold_ms": "500"}])
async def test_a_commit_after_the_hold_is_counted_and_its_message_is_named(node, client):
    sent = await client.send(UNIQ_KEY="LATE", **HALF)
    await decide(client, await client.next(Code.CHECK_TRANSACTION), ROLLBACK)
    with capture_logs() as lines:
        assert "ALREADY_ROLLED_BACK" in (await decide(client, sent, COMMIT)).remark
    assert [each["message_id"] for each in lines if each["log_level"] == "error"] == ["LATE"]
    assert b"tallymq_rocketmq_commits_rejected_total 1.0" in node.node.parts.core.metrics.page()


@pytest.mark.long
async def test_a_new_leader_gives_the_sender_time_to_appear(node, client, connect):
    parts = node.node.parts
    await client.ok(Code.HEARTBEAT, {"clientID": "other", "producerDataSet": [{"groupName": "shop"}]})
    sent = await (sender := await connect()).send(**HALF)
    sender.close()
    check, (half,) = await client.next(Code.CHECK_TRANSACTION), in_doubt(node)
    await until(lambda: parts.cluster.clock_ms > half.prepared_ms + 3_000)
    parts.data.checks.shards[parts.cluster.topic("orders").queue_shards[0]].began_to_lead()
    await decide(client, check, ROLLBACK)
    assert (await decide(client, sent, COMMIT)).code == Reply.OK


@pytest.mark.long
async def test_a_topic_that_ends_like_a_dead_letter_topic_keeps_its_name(admin, client):
    await admin.topics.create_topic(SYSTEM, "orders.DLQ", 1)
    await client.send(topic="orders.DLQ", **HALF)
    assert (await client.next(Code.CHECK_TRANSACTION)).fields["topic"] == "orders.DLQ"


@pytest.mark.long
async def test_a_sender_may_answer_unknown_and_commit_its_local_transaction_later(client):
    await decide(client, await client.send(**HALF), UNKNOWN)
    check = await client.next(Code.CHECK_TRANSACTION)
    assert [(await decide(client, check, each)).code for each in (ROLLBACK, COMMIT)] == [Reply.OK] * 2
    assert len(await client.read(where="")) == 1
