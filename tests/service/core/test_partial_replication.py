"""With partial replication, adding or removing a node also moves other nodes' replicas, but never too early."""

from collections.abc import AsyncIterator
from pathlib import Path

import grpc
import pytest

from tallymq.proto import admin_pb2, relay_pb2
from tallymq.raftlog.node.placement import NodePlace, desired_voters
from tallymq.raftlog.raft.progress import PeerProgress
from tallymq.raftlog.storage.data_directory import FORMAT_VERSION, PARTIAL_REPLICATION_FORMAT_VERSION
from tallymq.service.auth.tokens import Token
from tallymq.service.controllers import placement
from tallymq.service.core import leaderless
from tallymq.service.core.queries.replica_queries import Members
from tallymq.txn.model import commands
from tallymq.txn.model.types import STATE_MACHINE_VERSION, NodeStage, OperationStage
from tallymq.txn.queries import lookup
from tests.service.bad_admin_requests import join_request, signing_request
from tests.support.other_node import OtherNode
from tests.support.service.bootstrapped import HOUR_MS, add, begin, connect, join, stage_of, until, view
from tests.support.service.remote_shards import answers, asked
from tests.support.service.running import SECONDS, Running, error_info, running

NAMES = ("node-1", "node-2", "node-3", "node-4")
MEMBERS = ",".join(f"{name}=127.0.0.1:7{name[-1]}71/127.0.0.1:7{name[-1]}70" for name in NAMES)
COPIES, SHARD = 3, 3
CURRENT_VERSION = {"format_version_max": PARTIAL_REPLICATION_FORMAT_VERSION, "machine_version": STATE_MACHINE_VERSION}


def wished(*names: str, shard: int = SHARD) -> frozenset[str]:
    return desired_voters([NodePlace(name) for name in names], shard, COPIES)


@pytest.fixture
async def spread(tmp_path: Path) -> AsyncIterator[Running]:
    """The node that leads all shards, each of which belongs on three of four nodes."""
    async with running(tmp_path, instant=True, members=MEMBERS, copies=str(COPIES)) as node:
        node.host.connected = frozenset(NAMES[1:])
        await until(lambda: len(lookup.nodes(view(node))) == len(NAMES))
        yield node


async def test_a_replica_stays_until_its_replacement_is_ready(spread: Running, monkeypatch: pytest.MonkeyPatch) -> None:
    assert wished(*NAMES) == {"node-1", "node-2", "node-4"}
    shard, step = spread.host.shards[SHARD], spread.node.parts.nodes.placing.shards[SHARD]._step
    shard.voters = before = ("node-1", "node-2", "node-3")
    spread.host.connected -= {"node-4"}
    await step()
    monkeypatch.setattr(leaderless, "AWAY_MS", 0)
    await step()
    assert shard.voters == before, "node-4 may be dead for good: then there would be two copies"
    spread.host.connected |= {"node-4"}
    await step()
    assert (shard.voters, shard.learners) == (before, ("node-4",))
    shard.caught_up |= {*NAMES}
    await until(lambda: shard.voters == ("node-1", "node-2", "node-4"))


async def test_replicas_kept_for_a_down_node_are_rechecked_seldom_until_it_returns(
    spread: Running, monkeypatch: pytest.MonkeyPatch
) -> None:
    """With thousands of shards, this would take much of the event loop's time for days."""
    monkeypatch.setattr(placement, "IDLE_POLL_MS", HOUR_MS)
    shard, alarm = spread.host.shards[SHARD], spread.node.parts.nodes.placing.shards[SHARD].alarm
    shard.voters = before = ("node-1", "node-2", "node-3")
    spread.host.connected -= {"node-4"}
    alarm.ring()
    await until(lambda: alarm._due_ms - spread.host.now_ms() > HOUR_MS / 2)
    assert shard.voters == before
    connect(spread, "node-4")
    await until(lambda: shard.learners == ("node-4",))
    shard.caught_up |= {*NAMES}
    await until(lambda: shard.voters == ("node-1", "node-2", "node-4"))


async def test_a_lost_nodes_replica_is_removed_before_its_replacement_is_ready(
    spread: Running,
) -> None:
    """The node rejoins only after that, and the replica may need space that others hold until it has joined."""
    shard = spread.host.shards[SHARD]
    shard.voters = ("node-1", "node-2", "node-3")
    spread.host.connected -= {"node-3"}
    shard.caught_up |= {"node-2"}
    expires_ms = spread.host.shards[0].clock_ms + HOUR_MS
    await begin(spread, commands.BeginReplace("node-3", "node-3", "", bytes(32), expires_ms, "ops"))
    spread.node.parts.nodes.placing.wake()
    await until(lambda: shard.voters == ("node-1", "node-2"))
    await until(lambda: shard.learners)
    assert (shard.voters, shard.learners) == (("node-1", "node-2"), ("node-4",))


async def test_a_leaving_node_waits_a_limited_time_for_a_down_node(
    spread: Running, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert "node-2" in wished("node-1", "node-2", "node-4")
    shard, step = spread.host.shards[SHARD], spread.node.parts.nodes.placing.shards[SHARD]._step
    shard.voters = before = ("node-1", "node-3", "node-4")
    spread.host.connected -= {"node-2"}
    spread.node.parts.events.peer_disconnected("node-2")
    await begin(spread, commands.BeginRemove("node-3", "ops"))
    await step()
    assert shard.voters == before
    monkeypatch.setattr(leaderless, "AWAY_MS", 0)
    await until(lambda: shard.voters == ("node-1", "node-4"))


async def test_a_node_without_space_loses_its_replica_first_and_early(
    spread: Running, monkeypatch: pytest.MonkeyPatch
) -> None:
    shard = spread.host.shards[SHARD]
    copies = (PeerProgress("node-5", 9, 0, False), PeerProgress("node-6", 9, 0, False, lacks_space=True))
    monkeypatch.setattr(shard, "peer_progress", lambda: copies)
    shard.voters = ("node-1", "node-4", "node-5", "node-6")
    shard.caught_up |= {"node-4", "node-5", "node-6"}
    spread.host.connected = frozenset({"node-3", "node-4", "node-5", "node-6"})
    spread.node.parts.events.peer_disconnected("node-2")
    step = spread.node.parts.nodes.placing.shards[SHARD]._step
    for _ in range(3):
        await step()
        assert shard.voters == ("node-1", "node-4", "node-5"), "node-2 is still to come"


async def test_a_version_without_partial_replication_cannot_join(tmp_path: Path) -> None:
    async with running(tmp_path, instant=True, members=MEMBERS.rpartition(",")[0], copies=str(COPIES)) as node:
        node.host.connected = frozenset(NAMES[1:3])
        await until(lambda: len(lookup.nodes(view(node))) == 3)
        operation = await add(node)
        assert FORMAT_VERSION < PARTIAL_REPLICATION_FORMAT_VERSION
        with pytest.raises(
            grpc.aio.AioRpcError, match="this cluster has format 2, which TallyMQ 1 does not support"
        ) as caught:
            await join(node)
        assert error_info(caught.value).reason == "OUT_OF_RANGE"
        stages = {each.name: each.stage for each in lookup.nodes(view(node))}
        assert stages["node-4"] is NodeStage.WAITING, "its token is as good as before"
        # The new node's replicas are known before it joins.
        request = admin_pb2.GetOperationRequest(operation=operation)
        wanted = (await node.admin.GetOperation(request, timeout=SECONDS)).operation.wanted_shards
        assert list(wanted) == [shard for shard in range(4) if shard == 0 or "node-4" in wished(*NAMES, shard=shard)]
        listed = await node.admin.ListOperations(admin_pb2.ListOperationsRequest(), timeout=SECONDS)
        assert listed.operations[0].wanted_shards == wanted
        await join(node, format_version_max=PARTIAL_REPLICATION_FORMAT_VERSION)
        assert (await node.admin.GetOperation(request, timeout=SECONDS)).operation.wanted_shards == wanted


def lose(node: Running, shard: int, *away: str) -> None:
    """Make a shard without a local replica leaderless, by taking too many of its members down."""
    copy = node.host.shards[shard]
    copy.voters = ("node-2", "node-3", "node-4")
    node.host.connected -= set(away)
    for each in away:
        node.node.parts.events.peer_disconnected(each)
    node.host.lead(shard, "")


async def test_a_dead_node_is_replaced_although_a_shard_is_under_replicated(
    spread: Running, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def refusal(node: str, by: str) -> str:
        with pytest.raises(grpc.aio.AioRpcError) as caught:
            await spread.admin.ReplaceNode(admin_pb2.ReplaceNodeRequest(node=node, by=by), timeout=SECONDS)
        return error_info(caught.value).reason

    lose(spread, 1, "node-2", "node-3")
    assert await refusal("node-2", "node-5") == "NOT_LEADER", "one may just be being chosen"
    monkeypatch.setattr(leaderless, "AWAY_MS", 0)
    assert await refusal("node-4", "node-5") == "LAST_COPY"
    assert await refusal("node-2", "node-2") == "WOULD_LOSE_QUORUM"
    # On the other shards, this node and the fourth form a quorum.
    for shard in (0, 2, 3):
        spread.host.shards[shard].voters = ("node-1", "node-2", "node-4")
    request = admin_pb2.ReplaceNodeRequest(node="node-2", by="node-5")
    begun = await spread.admin.ReplaceNode(request, timeout=SECONDS)
    asked = admin_pb2.GetOperationRequest(operation=begun.operation.operation)
    shown = (await spread.admin.GetOperation(asked, timeout=SECONDS)).operation
    assert "no leader for shard 1: start the nodes that have its replicas" in shown.text
    connect(spread, "node-5")
    signed = signing_request("node-5")
    joining = join_request(token=begun.token, certificate_request=signed, **CURRENT_VERSION)
    await spread.admin.Join(joining, timeout=SECONDS)
    for shard in (0, 2, 3):
        spread.host.shards[shard].caught_up |= {"node-3", "node-5"}
    await until(lambda: stage_of(spread, begun.operation.operation) is OperationStage.DONE)
    assert all("node-2" not in spread.host.shards[shard].voters for shard in (0, 2, 3))
    ended = (await spread.admin.GetOperation(asked, timeout=SECONDS)).operation
    assert ended.text.startswith("no leader for shard 1")


@pytest.mark.long
async def test_a_possibly_sole_replica_is_removed_only_once_its_node_is_stopped(
    spread: Running, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(leaderless, "AWAY_MS", 1)
    for shard in (0, 2, 3):
        spread.host.shards[shard].voters = ("node-1", "node-3", "node-4")
    operation = await begin(spread, commands.BeginRemove("node-4", "ops"))
    lose(spread, 1, "node-2", "node-3")
    connect(spread, "node-3")
    request = admin_pb2.GetOperationRequest(operation=operation)

    await until(lambda: spread.node.parts.nodes.placing.absences.leaderless() == {1})
    told = await spread.admin.GetOperation(request, timeout=SECONDS)
    assert "node-4 may have the last replica" in told.operation.text
    await until(lambda: all("node-4" not in spread.host.shards[shard].voters for shard in (0, 2, 3)))
    assert stage_of(spread, operation) is OperationStage.RUNNING
    spread.host.connected -= {"node-4"}
    spread.node.parts.events.peer_disconnected("node-4")
    await until(lambda: stage_of(spread, operation) is OperationStage.DONE)


async def test_a_cancellation_plan_names_the_disks_that_lack_space(
    spread: Running, monkeypatch: pytest.MonkeyPatch
) -> None:
    """No other operation can start meanwhile, possibly for days."""
    begun = await spread.admin.AddNode(admin_pb2.AddNodeRequest(node="node-5"), timeout=SECONDS)
    signed = signing_request("node-5")
    joining = join_request(token=begun.token, certificate_request=signed, **CURRENT_VERSION)
    await spread.admin.Join(joining, timeout=SECONDS)
    for shard in spread.host.shards.values():
        shard.voters = NAMES if shard.number == 0 else tuple(sorted(wished(*NAMES, shard=shard.number)))
    spread.host.shards[SHARD].voters = ("node-1", "node-4", "node-5")
    request = admin_pb2.CancelOperationRequest(operation=begun.operation.operation, dry_run=True)

    async def copied() -> str:
        plan = (await spread.admin.CancelOperation(request, timeout=SECONDS)).steps
        (copy,) = (step for step in plan if step.kind == admin_pb2.PLAN_STEP_KIND_COPY)
        assert (copy.node, list(copy.shards)) == ("node-2", [SHARD])
        return copy.text

    assert "room" not in await copied()
    copies = (PeerProgress("node-2", 9, 0, False, rejects_new_replicas=True),)
    monkeypatch.setattr(spread.host.shards[0], "peer_progress", lambda: copies)
    assert "too full now: node-5 stays, and the operation waits, until it has" in await copied()


@pytest.fixture
async def returning(spread: Running) -> admin_pb2.JoinRequest:
    """The join request of the third node after it was replaced under its own name. No local replica knows it."""
    token = Token("node-3", b"\4" * 32, b"", is_tls=False)
    expires_ms = spread.host.shards[0].clock_ms + HOUR_MS
    await begin(spread, commands.BeginReplace("node-3", "node-3", "", token.digest, expires_ms, "ops"))
    for shard in spread.host.shards.values():
        shard.voters = ("node-1", "node-2", "node-4")
    spread.host.connected -= {"node-3"}
    signed = signing_request("node-3")
    return join_request(
        token=token.text, certificate_request=signed, format_version_max=PARTIAL_REPLICATION_FORMAT_VERSION
    )


def move_away(node: Running, *shards: int) -> None:
    """Move these shards to the other nodes, leaving no local replica."""
    for shard in shards:
        node.host.shards[shard].voters = NAMES[1:]
        node.host.lead(shard, "node-2")


async def test_a_node_cannot_rejoin_while_its_former_incarnation_is_connected(
    spread: Running, returning: admin_pb2.JoinRequest
) -> None:
    """A machine that has lost power looks like this for a few seconds."""
    spread.host.connected |= {"node-3"}
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        await spread.admin.Join(returning, timeout=SECONDS)
    assert error_info(caught.value).reason == "COPIES_LEAVING"
    spread.host.connected -= {"node-3"}
    assert (await spread.admin.Join(returning, timeout=SECONDS)).node == "node-3"


async def test_a_node_cannot_rejoin_while_a_remote_shard_lists_its_former_incarnation(
    spread: Running, returning: admin_pb2.JoinRequest
) -> None:
    other = OtherNode(spread)
    move_away(spread, SHARD)
    joining = spread.admin.Join(returning, timeout=SECONDS)
    answers(other, await asked(other, "members"), Members([*NAMES[1:]], [], applied=True))
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        await joining
    assert error_info(caught.value).reason == "COPIES_LEAVING"
    joining = spread.admin.Join(returning, timeout=SECONDS)
    answers(other, await asked(other, "members"), Members(["node-2", "node-4"], [], applied=True))
    assert (await joining).node == "node-3"


async def test_remote_shards_are_asked_for_a_former_incarnation_concurrently(
    spread: Running, returning: admin_pb2.JoinRequest
) -> None:
    other = OtherNode(spread)
    move_away(spread, 1, 2, SHARD)
    joining = spread.admin.Join(returning, timeout=SECONDS)

    def questions() -> list[relay_pb2.Query]:
        said = [relay_pb2.Relay.FromString(payload).query for payload in other.heard]
        return [query for query in said if query.question == "members"]

    await until(lambda: joining.done() or len(questions()) == 3)
    assert not joining.done()
    for question in questions():
        answers(other, question, Members(["node-2", "node-4"], [], applied=True))
    assert (await joining).node == "node-3"
