"""How a follower catches up with its leader before it answers from its replica."""

import asyncio

import grpc
import msgspec
import pytest

from tallymq.proto import admin_pb2, messaging_pb2
from tallymq.service.core.admin.groups.handlers import find_group
from tallymq.service.core.queries import watching
from tallymq.txn.model.commands import Decide, Decision, PutGroup
from tallymq.txn.queries import lookup
from tests.support.other_node import OtherNode
from tests.support.service.checks import COMMITTED, IN_DOUBT, id_of, prepare, transaction
from tests.support.service.remote_shards import answer, answers, asked
from tests.support.service.running import SECONDS, Running, error_info
from tests.support.waiting import until

pytestmark = pytest.mark.sample(1, rest="long")


async def followed(node: Running) -> messaging_pb2.HalfBatch:
    """Prepare a half, then make another node the leader of its shard."""
    await node.create_topic(queue_count=1)
    half = await prepare(node, "a")
    node.host.lead(half.shard, "node-2")
    return half


async def commit_comes_late(node: Running, other: OtherNode, half: messaging_pb2.HalfBatch) -> None:
    """Act as a leader that has applied the commit, but withholds that entry until this node asks."""
    shard = node.host.shards[half.shard]
    answers(other, await asked(other, "applied_index"), shard.applied_index + 1)
    commit = Decide("bank-a", "", "call", (Decision(half.index, half.batch, 7, 1, commit=1, roll_back=0),))
    # Apply it only after the first two polls of the replica.
    asyncio.get_running_loop().call_later(3 * watching.POLL_S, shard._apply, commit, ())


@pytest.fixture
def _patient(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(watching, "LEADER_REPLY_S_MAX", SECONDS)
    monkeypatch.setattr(watching, "CATCH_UP_S_MAX", SECONDS)


async def test_a_leader_reports_its_applied_index(instant: Running) -> None:
    await instant.create_topic(queue_count=1)
    shard = instant.host.shards[(await prepare(instant, "a")).shard]
    reply = await answer(OtherNode(instant), shard.number, "applied_index")
    assert 0 < msgspec.json.decode(reply.answer) <= shard.applied_index


@pytest.mark.usefixtures("_patient")
async def test_a_follower_catches_up_before_reporting_a_transaction(instant: Running) -> None:
    other, half = OtherNode(instant), await followed(instant)
    instant.host.lead(next(number for number in instant.host.shards if number not in (0, half.shard)), "node-2")
    found = asyncio.ensure_future(transaction(instant, id_of(0)))
    await commit_comes_late(instant, other, half)
    assert (await found).state == COMMITTED
    assert sum(b"applied_index" in each for each in other.heard) == 1, "of the one shard that has it"


@pytest.mark.usefixtures("_patient")
async def test_a_follower_does_not_report_a_decided_transaction_as_in_doubt(instant: Running) -> None:
    other, half = OtherNode(instant), await followed(instant)
    deleting = asyncio.ensure_future(instant.admin.DeleteTopic(admin_pb2.DeleteTopicRequest(name="transfers")))
    await commit_comes_late(instant, other, half)
    shard = instant.host.shards[half.shard]
    await until(lambda: any(isinstance(command, Decide) for command in shard.commands), "the commit")
    instant.host.lead(half.shard, "node-1")
    await deleting
    assert lookup.topic(instant.host.shards[0].view, "transfers") is None


@pytest.mark.usefixtures("_patient")
@pytest.mark.parametrize(
    ("method", "message"),
    [
        ("GetTopic", admin_pb2.GetTopicRequest(name="transfers")),
        ("GetGroup", admin_pb2.GetGroupRequest(name="bank-b")),
        ("ListDeadLetters", admin_pb2.ListDeadLettersRequest(group="bank-b", topic="transfers")),
    ],
    ids=["topic", "group", "dead letters"],
)
@pytest.mark.parametrize("has_unapplied", [False, True], ids=["level", "applying"])
async def test_a_follower_catches_up_before_reporting_on_queues(
    instant: Running, method, message, has_unapplied
) -> None:
    await instant.admin.PutGroup(admin_pb2.PutGroupRequest(name="bank-b"))
    other, half = OtherNode(instant), await followed(instant)
    instant.host.shards[half.shard].has_unapplied_entries = has_unapplied
    reporting = asyncio.ensure_future(getattr(instant.admin, method)(message))
    await commit_comes_late(instant, other, half)
    await reporting
    assert any(isinstance(command, Decide) for command in instant.host.shards[half.shard].commands)


@pytest.mark.usefixtures("_patient")
async def test_a_follower_catches_up_before_it_calls_a_group_unknown(instant: Running) -> None:
    other, half = OtherNode(instant), await followed(instant)
    finding = asyncio.ensure_future(find_group(instant.node.parts.cluster, "new"))
    shard = instant.host.shards[half.shard]
    answers(other, await asked(other, "applied_index"), shard.applied_index + 1)
    shard._apply(PutGroup("new", 16, 30_000, 1_000, 300_000), ())
    assert (await finding).name == "new"


@pytest.mark.parametrize("is_connected", [False, True], ids=["gone", "silent"])
async def test_a_follower_without_a_leader_reply_reports_no_transaction_as_unknown(
    instant: Running, monkeypatch: pytest.MonkeyPatch, is_connected: bool
) -> None:
    monkeypatch.setattr(watching, "LEADER_REPLY_S_MAX", 0.01)
    if is_connected:
        OtherNode(instant)
    await followed(instant)
    assert (await transaction(instant, id_of(0))).state == IN_DOUBT
    with pytest.raises(grpc.aio.AioRpcError) as refused:
        await transaction(instant, id_of(0, sequence=2))
    assert error_info(refused.value).reason == "NOT_LEADER"
