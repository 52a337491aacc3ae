"""When a shard loses its quorum, queries name it and still return the other shards' results."""

import asyncio
from collections.abc import AsyncIterator
from copy import copy
from pathlib import Path

import grpc
import pytest
from structlog.testing import capture_logs

from tallymq.proto import admin_pb2, messaging_pb2
from tallymq.proto.broker_logic.topics import TopicChanges
from tallymq.service.controllers.removal import POLL_MS
from tallymq.service.core import leaderless
from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.admin.topics import shard_loads
from tallymq.service.core.admin.topics.handlers import TopicAdmin
from tallymq.service.core.alarm import RETRY_MS
from tallymq.service.observability import logs
from tallymq.service.server.announcements import waiting_line
from tallymq.txn.model.commands import DeleteTopic
from tests.support.service.consuming import fetch_as_group
from tests.support.service.metrics import shown_lags
from tests.support.service.remote_shards import AWAY, MEMBERS, NAMES
from tests.support.service.running import SECONDS, Running, batch, bodies, error_info, running

TOPIC = "transfers"


@pytest.fixture
async def lacking(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Running]:
    """A node that leads all shards but one, which has a queue and no leader."""
    async with running(tmp_path, instant=True, members=MEMBERS, copies="3") as node:
        await node.create_topic(TOPIC, 3)
        node.host.shards[AWAY].voters = NAMES[1:]
        node.host.lead(AWAY, "")
        monkeypatch.setattr(leaderless, "ELECTION_WAIT_MS", 0)
        yield node


async def test_topics_groups_and_transactions_are_shown_despite_a_leaderless_shard(
    lacking: Running, monkeypatch: pytest.MonkeyPatch
) -> None:
    made = lacking.node.parts.cluster.topic(TOPIC)
    queue = next(queue for queue, shard in enumerate(made.queue_shards) if shard != AWAY)
    batches = [batch(TOPIC, bodies("a", "b"), queue, 3)]
    await lacking.messaging.Publish(messaging_pb2.PublishRequest(batches=batches), timeout=SECONDS)
    await fetch_as_group(lacking, "bank-b", 1)
    identity = messaging_pb2.FrameIdentity(instance=7, sequence=1)
    request = messaging_pb2.PrepareRequest(identity=identity, producer_group="bank-a", batches=batches)
    await lacking.messaging.Prepare(request, timeout=SECONDS)
    topic = await lacking.admin.GetTopic(admin_pb2.GetTopicRequest(name=TOPIC), timeout=SECONDS)
    assert list(topic.missing_shards) == [AWAY]
    assert AWAY not in {queue.shard for queue in topic.topic.queues}
    assert len(topic.topic.queues) == 2
    group = await lacking.admin.GetGroup(admin_pb2.GetGroupRequest(name="bank-b"), timeout=SECONDS)
    assert (len(group.group.queues), list(group.missing_shards)) == (2, [AWAY])
    letters = admin_pb2.ListDeadLettersRequest(group="bank-b", topic=TOPIC)
    assert list((await lacking.admin.ListDeadLetters(letters, timeout=SECONDS)).missing_shards) == [AWAY]
    for wanted in (admin_pb2.ListTransactionsRequest(), admin_pb2.ListTransactionsRequest(in_doubt=True)):
        listed = await lacking.admin.ListTransactions(wanted, timeout=SECONDS)
        assert (len(listed.transactions), listed.in_doubt_total, list(listed.missing_shards)) == (2, 2, [AWAY])
    monkeypatch.setattr(logs, "THROTTLE_MS", 0)
    with capture_logs() as said:
        assert await shown_lags(lacking) == [("bank-b", 1)]
    assert "group lags are incomplete" in [line["event"] for line in said]


async def test_a_query_during_an_election_is_retryable(lacking: Running, monkeypatch: pytest.MonkeyPatch) -> None:
    async def refusal() -> str:
        with pytest.raises(grpc.aio.AioRpcError) as caught:
            await lacking.admin.ListTransactions(admin_pb2.ListTransactionsRequest(), timeout=SECONDS)
        return error_info(caught.value).reason

    lacking.host.lead(0, "")
    assert await refusal() == "NOT_LEADER", "this node is cut off, and others know more"
    lacking.host.lead(0, "node-1")
    monkeypatch.undo()
    assert await refusal() == "NOT_LEADER"


async def test_new_topics_have_no_queue_on_a_leaderless_shard(lacking: Running) -> None:
    for number in range(4):
        made = await lacking.create_topic(f"topic-{number}", 2)
        assert AWAY not in {*made.queue_shards}


@pytest.mark.sample(1, rest="long")
@pytest.mark.parametrize("grows", [False, True])
@pytest.mark.parametrize("elects", [False, True])
async def test_spread_and_added_queues_wait_briefly_for_an_election(tmp_path, monkeypatch, grows, elects):
    async with running(tmp_path, instant=True) as node:
        parts = node.node.parts
        topics = TopicAdmin(parts.cluster, parts.access.authorizer, parts.data.draining, spread_queues=False)
        count = len(parts.cluster.shards)
        monkeypatch.setattr(shard_loads, "ELECTION_S_MAX", SECONDS if elects else 0.05)
        await node.create_topic(TOPIC, 1)
        node.host.lead(AWAY, "")
        if elects:
            asyncio.get_running_loop().call_later(0.05, node.host.lead, AWAY, "node-1")
        if grows:
            made, _ = await topics.update_topic(Principal(""), TOPIC, TopicChanges(queue_count=count))
        else:
            made = await topics.create_topic(Principal(""), "spread", count, spread=True)
        assert (AWAY in made.queue_shards) == elects


async def test_a_leaderless_remote_shard_does_not_affect_health(lacking: Running) -> None:
    is_well, details = lacking.node._report()
    assert (is_well, details["shards"][AWAY]["health"]) == (True, "no leader")
    lacking.host.lead(1, "")
    assert not lacking.node._report()[0]


async def test_a_leaderless_remote_shard_does_not_affect_readiness(lacking: Running) -> None:
    lacking.host.lead(1, "")
    assert "no leader yet for shards 1." in waiting_line(lacking.node)


async def test_a_blocked_deletion_backs_off_and_does_not_flood_the_log(
    lacking: Running, monkeypatch: pytest.MonkeyPatch
) -> None:
    removal = lacking.node.parts.shards.reconcile.removal
    await lacking.host.shards[0].propose(DeleteTopic(TOPIC))
    removal.alarm.stop()
    removal.wake()
    cluster = copy(lacking.node.parts.cluster)
    cluster.now_ms = lambda: 0
    pauses_ms: list[int] = []
    monkeypatch.setattr(removal, "_cluster", cluster)
    monkeypatch.setattr(removal, "wake", lambda: None)
    monkeypatch.setattr(removal.alarm, "set_due", pauses_ms.append)
    with capture_logs() as said:
        for _ in range(6):
            await removal._remove()
    assert not [line for line in said if line["log_level"] != "debug"]
    assert [pause_ms for pause_ms in pauses_ms if pause_ms < RETRY_MS] == [POLL_MS * 2**n for n in range(5)]


async def test_groups_are_not_compared_each_second_for_a_shard_that_has_none(lacking: Running) -> None:
    reconcile = lacking.node.parts.shards.reconcile
    reconcile._alarm._cancel()
    await reconcile._try_to_adopt(lacking.host.shards[AWAY])
    assert reconcile._alarm._timer is None
