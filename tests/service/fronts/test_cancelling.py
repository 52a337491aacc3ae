"""A cancelled operation is reported as cancelled only once its steps are undone, except on nodes that are down."""

import pytest

from tallymq.raftlog.membership import AddLearner, Remove
from tallymq.raftlog.raft.progress import PeerProgress
from tallymq.service.controllers import placement
from tallymq.service.core import leaderless
from tallymq.txn.model import commands
from tallymq.txn.model.types import OperationStage
from tallymq.txn.queries import lookup
from tests.support.service.bootstrapped import HOUR_MS, TOKEN, add, begin, connect, join, stage_of, until, view, voters
from tests.support.service.running import Running


async def test_a_node_that_joined_is_taken_out_again_when_the_operation_is_cancelled(leader: Running) -> None:
    operation = await add(leader)
    await join(leader)
    connect(leader, "node-4")
    await until(lambda: all(shard.learners == ("node-4",) for shard in leader.host.shards.values()))
    await leader.host.shards[0].propose(commands.CancelOperation(operation, "ops"))
    await until(lambda: stage_of(leader, operation) is OperationStage.CANCELLED)
    assert all(shard.learners == () for shard in leader.host.shards.values())
    for shard in leader.host.shards.values():
        assert [type(change) for change in shard.changes] == [AddLearner, Remove]


async def test_a_removal_is_cancelled_only_once_the_node_has_all_its_replicas_again(leader: Running) -> None:
    shards = leader.host.shards
    leader.host.lead(2, "node-2")  # keeps it there, so that the removal does not end
    operation = await begin(leader, commands.BeginRemove("node-3", "ops"))
    await until(
        lambda: all(not shard.configuration.member_on("node-3") for shard in shards.values() if shard.number != 2)
    )
    await shards[0].propose(commands.CancelOperation(operation, "ops"))
    await until(lambda: all("node-3" in shard.learners for shard in shards.values() if shard.number != 2))
    assert stage_of(leader, operation) is OperationStage.CANCELLING
    for shard in shards.values():
        shard.caught_up.add("node-3")
    await until(lambda: stage_of(leader, operation) is OperationStage.CANCELLED)
    assert voters(leader) == {frozenset({"node-1", "node-2", "node-3"})}


async def test_a_brief_disconnect_does_not_abort_restoring_a_nodes_replicas(leader: Running) -> None:
    shards = leader.host.shards
    leader.host.lead(2, "node-2")
    operation = await begin(leader, commands.BeginRemove("node-3", "ops"))
    others = [shard for shard in shards.values() if shard.number != 2]
    await until(lambda: not any(shard.configuration.member_on("node-3") for shard in others))
    leader.host.connected -= {"node-3"}
    await shards[0].propose(commands.CancelOperation(operation, "ops"))
    await until(lambda: stage_of(leader, operation) is OperationStage.CANCELLING)
    await leader.node.parts.nodes.placing._end()
    connect(leader, "node-3")
    for shard in shards.values():
        shard.caught_up.add("node-3")
    await until(lambda: stage_of(leader, operation) is OperationStage.CANCELLED)
    assert voters(leader) == {frozenset({"node-1", "node-2", "node-3"})}
    assert lookup.operation(view(leader), operation).text == "cancelled by ops"


async def test_a_down_node_is_not_reported_as_restored(leader: Running, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(leaderless, "AWAY_MS", 0)
    shards = leader.host.shards
    leader.host.lead(2, "node-2")
    operation = await begin(leader, commands.BeginRemove("node-3", "ops"))
    await until(
        lambda: all(not shard.configuration.member_on("node-3") for shard in shards.values() if shard.number != 2)
    )
    leader.host.connected -= {"node-3"}
    await shards[0].propose(commands.CancelOperation(operation, "ops"))
    await until(lambda: stage_of(leader, operation) is OperationStage.CANCELLED)
    found = lookup.operation(view(leader), operation)
    assert "node-3 cannot be reached and has no replica of shard 0, 1, 3" in found.text
    assert "tallymq node replace node-3 node-3" in found.text
    await begin(leader, commands.BeginRemove("node-3", "ops"))


async def test_a_restored_node_without_space_gets_its_replicas_later(
    leader: Running, monkeypatch: pytest.MonkeyPatch
) -> None:
    shards = leader.host.shards
    leader.host.lead(2, "node-2")
    operation = await begin(leader, commands.BeginRemove("node-3", "ops"))
    others = [shard for shard in shards.values() if shard.number != 2]
    await until(lambda: not any(shard.configuration.member_on("node-3") for shard in others))
    full = PeerProgress("node-3", 9, 0, False, rejects_new_replicas=True)
    monkeypatch.setattr(shards[0], "peer_progress", lambda: (full,))
    await shards[0].propose(commands.CancelOperation(operation, "ops"))
    for _ in range(3):
        await leader.node.parts.nodes.placing._end()
    assert stage_of(leader, operation) is OperationStage.CANCELLING, "a disk may hang for a moment"
    monkeypatch.setattr(placement, "DISK_FULL_MS_MAX", 0)
    await until(lambda: stage_of(leader, operation) is OperationStage.CANCELLED)
    assert "node-3 lacks disk space for its replicas of shard 0, 1, 3" in lookup.operation(view(leader), operation).text


async def test_a_dead_nodes_replacement_that_is_cancelled_ends_without_the_dead_one(
    leader: Running, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(leaderless, "AWAY_MS", 0)
    shards = leader.host.shards
    leader.host.connected -= {"node-3"}
    expires_ms = shards[0].clock_ms + HOUR_MS
    replace = commands.BeginReplace("node-3", "node-4", "", TOKEN.digest, expires_ms, "ops")
    operation = await begin(leader, replace)
    shards[1].caught_up.add("node-4")
    await join(leader)
    await until(lambda: "node-4" in {peer.node for peer in leader.host.peers})
    assert all("node-3" in shard.voters for shard in shards.values()), (
        "no node is removed before its replacement has joined"
    )
    connect(leader, "node-4")
    leader.node.parts.nodes.placing.wake()
    await until(lambda: set(shards[1].voters) == {"node-1", "node-2", "node-4"})
    await shards[0].propose(commands.CancelOperation(operation, "ops"))
    await until(lambda: stage_of(leader, operation) is OperationStage.CANCELLED)
    assert set(shards[1].voters) == {"node-1", "node-2"}
    await begin(leader, commands.BeginRemove("node-3", "ops"))
