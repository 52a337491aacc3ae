"""With more nodes than the voter limit, all replicate the metadata, and its votes go to nodes that can use them."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
from msgspec.structs import replace

from tallymq.proto import admin_pb2
from tallymq.raftlog.membership import Place, initial_configuration
from tallymq.raftlog.node.placement import NodePlace
from tallymq.raftlog.storage.data_directory import PARTIAL_REPLICATION_FORMAT_VERSION
from tallymq.service.core import leaderless
from tallymq.service.core.admin.cluster.topology import places_of
from tallymq.txn.model import commands
from tallymq.txn.model.types import STATE_MACHINE_VERSION, NodeStage, OperationStage
from tallymq.txn.model.versions import machine_version
from tallymq.txn.queries import lookup
from tests.service.bad_admin_requests import join_request, signing_request
from tests.support.service.bootstrapped import begin, connect, stage_of, until, view
from tests.support.service.running import SECONDS, Running, running

NAMES = tuple(f"node-{number}" for number in range(1, 8))
MEMBERS = ",".join(f"{name}=127.0.0.1:7{name[-1]}71/127.0.0.1:7{name[-1]}70" for name in NAMES)


def are(node: Running, voters: str, learners: str) -> None:
    """Set the metadata shard's voters and learners by node number."""
    places = {name[-1]: Place(name, name, "127.0.0.1", 7071) for name in NAMES}
    node.host.shards[0].configuration = initial_configuration(
        tuple(places[number] for number in voters), tuple(places[number] for number in learners)
    )


def members(node: Running) -> tuple[str, str]:
    shard = node.host.shards[0]
    return "".join(name[-1] for name in shard.voters), "".join(name[-1] for name in shard.learners)


@pytest.fixture
async def seven(tmp_path: Path) -> AsyncIterator[Running]:
    """The first of seven bootstrap members. It leads the metadata shard, which is the only shard."""
    async with running(tmp_path, instant=True, members=MEMBERS, copies="3", shards="1") as node:
        are(node, "12345", "67")
        node.host.connected |= set(NAMES[1:])
        await until(lambda: len(lookup.nodes(view(node))) == len(NAMES))
        yield node


async def test_a_node_is_added_once_it_has_the_metadata_and_a_vote_moves_on(seven: Running) -> None:
    shard = seven.host.shards[0]
    reply = await seven.admin.AddNode(admin_pb2.AddNodeRequest(node="node-8"), timeout=SECONDS)
    assert [step.text for step in reply.steps][1:] == ["node-8 gets a non-voting replica of shard 0."]
    assert list(reply.operation.wanted_shards) == [0]
    connect(seven, "node-8")
    signed = signing_request("node-8")
    joining = join_request(
        token=reply.token,
        certificate_request=signed,
        machine_version=STATE_MACHINE_VERSION,
        format_version_max=PARTIAL_REPLICATION_FORMAT_VERSION,
    )
    await seven.admin.Join(joining, timeout=SECONDS)
    await until(lambda: members(seven) == ("12345", "678"))
    await seven.node.parts.nodes.placing._end()
    assert stage_of(seven, reply.operation.operation) is OperationStage.RUNNING, "it lacks most of the log"
    shard.caught_up |= {"node-8"}
    await until(lambda: stage_of(seven, reply.operation.operation) is OperationStage.DONE)

    shard.caught_up |= {"node-6"}
    operation = await begin(seven, commands.BeginRemove("node-2", "ops"))
    await until(lambda: stage_of(seven, operation) is OperationStage.DONE)
    await until(lambda: members(seven) == ("13456", "78"))


async def test_a_readded_node_is_placed_by_its_new_zone(seven: Running) -> None:
    nodes = [replace(node, zone="old") for node in lookup.nodes(view(seven))]
    removed = [replace(node, stage=NodeStage.REMOVED) if node.name == "node-7" else node for node in nodes]
    assert NodePlace("node-7", "old") in places_of(nodes, adding="node-7"), "it stays after all"
    assert NodePlace("node-7") in places_of(removed, adding="node-7"), "its zone is unknown"
    assert NodePlace("node-7", "new") in places_of(removed, adding="node-7", zone="new")


async def test_no_vote_is_moved_to_a_node_that_may_be_dead(seven: Running, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(leaderless, "AWAY_MS", 0)
    step = seven.node.parts.nodes.placing.shards[0]._step
    seven.host.connected -= {"node-5"}
    are(seven, "12346", "57")
    await step()
    assert members(seven) == ("12346", "57")
    connect(seven, "node-5")
    seven.host.shards[0].caught_up |= {"node-5"}
    await until(lambda: members(seven) == ("12345", "67"))


async def test_full_replication_writes_no_replication_factor(leader: Running) -> None:
    """An earlier version can still run such a cluster, and the limit stays at five nodes."""
    await leader.admin.AddNode(admin_pb2.AddNodeRequest(node="node-4"), timeout=SECONDS)
    written = [
        each for each in leader.host.shards[0].commands if isinstance(each, commands.PutNode | commands.BeginAdd)
    ]
    assert [each.nodes_max for each in written] == [0] * 4


@asynccontextmanager
async def bootstrapped(folder: Path, count: int, copies: int = 3) -> AsyncIterator[Running]:
    """Run the first of `count` bootstrap members."""
    members = ",".join(MEMBERS.split(",")[:count])
    async with running(folder, instant=True, members=members, copies=str(copies), shards="1") as node:
        node.host.connected |= set(NAMES[1:count])
        await until(lambda: len(lookup.nodes(view(node))) == count)
        yield node


async def test_more_than_five_bootstrap_members_are_registered_even_if_some_are_down(tmp_path: Path) -> None:
    """No earlier version can bootstrap such a cluster, so no node can return running one."""
    async with running(tmp_path, instant=True, members=MEMBERS, copies="3", shards="1") as node:
        are(node, "12345", "67")
        node.host.connected |= set(NAMES[1:5])
        await until(lambda: len(lookup.nodes(view(node))) == len(NAMES))
        written = [each for each in node.host.shards[0].commands if isinstance(each, commands.PutNode)]
        assert {machine_version([each]) for each in written} == {9}
