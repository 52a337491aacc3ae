"""Adding shards, changing the replication factor, draining, and where new queues go."""

import asyncio

import grpc
import pytest

from tallymq.proto import admin_pb2 as pb
from tallymq.proto import relay_pb2
from tallymq.service.controllers.balancing import first_in_chain
from tallymq.service.controllers.placement import joined_members
from tallymq.service.core.shares.time_slices import answer_of
from tallymq.txn.queries import lookup
from tests.support.service.bootstrapped import connect, until, view
from tests.support.service.running import error_info, running

NAMES = [f"node-{number}" for number in range(1, 6)]
MEMBERS = ",".join(f"{name}=127.0.0.1:7{name[-1]}71/127.0.0.1:7{name[-1]}70" for name in NAMES)


@pytest.fixture
async def five(tmp_path):
    """The node that leads all shards of five nodes."""
    async with running(tmp_path, instant=True, members=MEMBERS) as node:
        connect(node, *NAMES[1:])
        await until(lambda: len(lookup.nodes(view(node))) == len(NAMES))
        yield node


def resize(node, **fields):
    return node.admin.ResizeCluster(pb.ResizeClusterRequest(**fields))


def drain(node, name):
    return node.admin.DrainNode(pb.DrainNodeRequest(node=name))


async def error_of(call):
    with pytest.raises(grpc.aio.AioRpcError) as raised:
        await call
    return error_info(raised.value).reason


@pytest.mark.long
async def test_new_topics_and_queues_go_to_the_emptiest_shards_also_after_a_restart(tmp_path):
    async with running(tmp_path, instant=False, shards="2", spread_queues="false") as node:
        topics = await asyncio.gather(node.create_topic("a", 2), node.create_topic("b", 2))
        assert {topic.queue_shards[0] for topic in topics} == {0, 1}
        assert (await resize(node, shard_count=4, dry_run=True)).shard_count == 4
        assert len(node.host.shards) == 2
        node.node.parts.remote_shards.on_leads("early", relay_pb2.Leads(led=[relay_pb2.Led(shard=3, term=2)]))
        for _ in range(2):
            assert (await resize(node, shard_count=4)).shard_count == len(node.host.shards) == 4
            assert (await node.create_topic("c", 1)).queue_shards == [2]
        assert node.host.shards[3].leader_hint.leader == "early"
    async with running(tmp_path, instant=False, shards="2", spread_queues="false") as node:
        await until(lambda: all(shard.is_leader for shard in node.host.shards.values()))
        grown = await node.admin.UpdateTopic(pb.UpdateTopicRequest(name="a", queue_count=3))
        assert grown.topic.queue_shards[-1] == 3
        await node.admin.DeleteTopic(pb.DeleteTopicRequest(name="b"))
        assert (await node.create_topic("d", 2)).queue_shards == topics[1].queue_shards


async def test_adding_queues_asks_remote_shards_concurrently(tmp_path, monkeypatch):
    asking, overlapped = [], set()

    async def ask_leader(question, shard, *arguments):
        name = question.__name__
        asking.append((name, shard.number))
        await asyncio.sleep(0)
        if {(name, number) for number in range(4)} <= {*asking}:
            overlapped.add(name)
        asking.remove((name, shard.number))
        return await answer_of(question(shard, *arguments))

    async with running(tmp_path, instant=True, shards="4", spread_queues="true") as node:
        await node.create_topic("a", 4)
        monkeypatch.setattr(node.node.parts.cluster, "can_answer_locally", lambda _: False)
        monkeypatch.setattr(node.node.parts.cluster, "ask_leader", ask_leader)
        await node.admin.UpdateTopic(pb.UpdateTopicRequest(name="a", queue_count=8))
    assert overlapped >= {"topic_groups", "topic_queues"}


async def test_an_impossible_resize_changes_nothing(five):
    for fields in ({"shard_count": 3}, {"shard_count": 261}, {"replication_factor": 2}, {"replication_factor": 6}):
        assert await error_of(resize(five, **fields)) == "OUT_OF_RANGE"
    assert await error_of(resize(five, shard_count=5)) == "NODE_UNREACHABLE", "no peer is bound to a directory"
    await five.admin.ReplaceNode(pb.ReplaceNodeRequest(node="node-5", by="node-6"))
    assert await error_of(resize(five, shard_count=5)) == "OPERATION_IN_PROGRESS"
    assert five.node.parts.cluster.layout.version == 0


async def test_a_lower_replication_factor_makes_room_for_a_sixth_node_which_alone_gets_copies(five):
    for shard in five.host.shards.values():
        # Hold back the moves, because this node would stop leading some shards.
        five.node.parts.nodes.placing.shards[shard.number].alarm.stop()
    sixth = pb.AddNodeRequest(node="node-6")
    assert await error_of(five.admin.AddNode(sixth)) == "TOO_MANY_NODES"
    steps = (await resize(five, replication_factor=3)).steps
    assert sum(len(step.shards) for step in steps if step.kind == pb.PLAN_STEP_KIND_TAKE_AWAY) == 6
    assert [len(joined_members(five.node.parts.cluster, shard).voters) for shard in range(4)] == [5, 3, 3, 3]
    begun = await five.admin.AddNode(sixth)
    assert {step.node for step in begun.steps if step.kind == pb.PLAN_STEP_KIND_COPY} == {"node-6"}
    assert len(begun.operation.wanted_shards) == 2


async def test_a_drain_that_a_forgotten_one_prevents_names_undrain(five):
    five.host.connected -= {"node-5"}
    await drain(five, "node-2")
    with pytest.raises(grpc.aio.AioRpcError) as refused:
        await drain(five, "node-3")
    assert "`tallymq node undrain node-2`" in error_info(refused.value).metadata["hint"]


async def test_nodes_are_drained_only_while_the_others_have_a_quorum(five):
    five.host.connected -= {"node-5"}
    await drain(five, "node-2")
    assert await error_of(drain(five, "node-3")) == "WOULD_LOSE_QUORUM"
    assert await error_of(drain(five, "node-9")) == "NOT_A_MEMBER"
    assert await error_of(five.admin.TransferShard(pb.TransferShardRequest(node="node-2"))) == "NODE_DRAINED"
    await five.admin.UndrainNode(pb.UndrainNodeRequest(node="node-2"))
    await drain(five, "node-3")
    listed = await five.admin.ListNodes(pb.ListNodesRequest())
    assert [each.node for each in listed.nodes if each.drained] == ["node-3"]


def test_leadership_is_relayed_only_along_a_chain_that_ends_at_an_underused_node():
    neighbours = {"a": "bc", "b": "a", "c": "d", "d": "e"}
    assert first_in_chain(neighbours, {"a": 3, "b": 2, "c": 2, "d": 2, "e": 1}, "a") == "c"
    assert first_in_chain(neighbours, {"a": 3, "b": 2, "c": 2, "d": 2, "e": 2}, "a") == ""
    assert first_in_chain(neighbours, {"a": 3, "b": 2, "c": 2, "d": 3, "e": 1}, "a") == "", "d moves first"
