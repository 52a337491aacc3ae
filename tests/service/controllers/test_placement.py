"""Joining with a token, replica placement and the end of operations, over the instant host."""

import asyncio
from pathlib import Path

import grpc
import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec

from tallymq.proto import admin_pb2
from tallymq.raftlog.errors import DiskFull
from tallymq.raftlog.membership import AddLearner, Configuration, Place, Promote, initial_configuration
from tallymq.raftlog.node.placement import NodePlace, desired_voters
from tallymq.raftlog.raft.progress import PeerProgress
from tallymq.service.auth.authority import fingerprint_of, is_issued_by
from tallymq.service.auth.tokens import Token
from tallymq.service.config.loading import load
from tallymq.txn.model import commands
from tallymq.txn.model.types import NodeStage, OperationStage
from tallymq.txn.queries import lookup
from tests.service.bad_admin_requests import join_request, signing_request
from tests.support.certificates import Authority
from tests.support.service.bootstrapped import (
    HOUR_MS,
    MEMBERS,
    TOKEN,
    add,
    begin,
    connect,
    join,
    settle,
    stage_of,
    until,
    view,
    voters,
)
from tests.support.service.running import SECONDS, Running, error_info, running

pytestmark = pytest.mark.long


async def refusal_of(node: Running, **changes: object) -> str:
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        await join(node, **changes)
    assert TOKEN.text.split(".")[2] not in str(caught.value)
    return error_info(caught.value).reason


def stages(node: Running) -> dict[str, NodeStage]:
    return {info.name: info.stage for info in lookup.nodes(view(node))}


async def test_a_new_node_joins_is_promoted_and_the_operation_ends(leader: Running) -> None:
    operation = await add(leader)
    reply = await join(leader)
    assert (reply.cluster, reply.node, reply.shard_count) == ("tallymq", "node-4", 4)
    assert {node.node: node.peer_address for node in reply.nodes}["node-4"] == "127.0.0.1:7471"
    assert {setting.name: setting.value for setting in reply.settings}["heartbeat_ms"] == "250"
    assert (reply.certificate, reply.authority) == ("", "")
    await until(lambda: "node-4" in {peer.node for peer in leader.host.peers})
    assert all(shard.changes == [] for shard in leader.host.shards.values()), "it cannot be reached yet"
    connect(leader, "node-4")
    await until(lambda: all(shard.learners == ("node-4",) for shard in leader.host.shards.values()))
    assert stage_of(leader, operation) is OperationStage.RUNNING
    for shard in leader.host.shards.values():
        shard.caught_up.add("node-4")
    await until(lambda: stage_of(leader, operation) is OperationStage.DONE)
    assert voters(leader) == {frozenset({"node-1", "node-2", "node-3", "node-4"})}
    for shard in leader.host.shards.values():
        assert [type(change) for change in shard.changes] == [AddLearner, Promote]


async def test_a_token_is_redeemed_once_for_one_key(leader: Running) -> None:
    assert await refusal_of(leader) == "TOKEN_UNKNOWN"
    await add(leader)
    before, appended = leader.host.digest(), len(leader.host.shards[0].commands)
    wrong = Token("node-4", b"\3" * 32, b"", is_tls=False)
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        await leader.admin.Join(join_request(token=wrong.text), timeout=SECONDS)
    assert error_info(caught.value).reason == "TOKEN_UNKNOWN"
    assert (leader.host.digest(), len(leader.host.shards[0].commands)) == (before, appended), "guesses are not kept"
    answer = await join(leader)
    after = leader.host.digest()
    other = signing_request(key=ec.generate_private_key(ec.SECP256R1()))
    assert await refusal_of(leader, certificate_request=other) == "TOKEN_USED"
    assert await join(leader) == answer, "the same machine may ask again"
    assert leader.host.digest() == after


async def test_a_joined_node_confirms_its_membership_without_redeeming(leader: Running) -> None:
    blank = {"token": Token("node-4", bytes(32), b"", is_tls=False).text, "has_joined": True}

    async def still(**changes: object) -> str:
        before = leader.host.digest()
        try:
            return (await leader.admin.Join(join_request(**{**blank, **changes}), timeout=SECONDS)).node
        except grpc.aio.AioRpcError as error:
            return error_info(error).reason
        finally:
            assert leader.host.digest() == before

    assert await still() == "MEMBERSHIP_ENDED"
    operation = await add(leader)
    await join(leader)
    assert await still() == "node-4"
    other = signing_request(key=ec.generate_private_key(ec.SECP256R1()))
    assert await still(certificate_request=other) == "MEMBERSHIP_ENDED"
    await leader.host.shards[0].propose(commands.CancelOperation(operation, "ops"))
    await until(lambda: stage_of(leader, operation) is OperationStage.CANCELLED)
    assert await still() == "MEMBERSHIP_ENDED"
    await add(leader)
    assert await still() == await still(token=TOKEN.text) == "MEMBERSHIP_ENDED"
    assert stages(leader)["node-4"] is NodeStage.WAITING


async def test_an_expired_token_ends_its_operation(leader: Running) -> None:
    operation = await add(leader, lifetime_ms=300)
    await until(lambda: stage_of(leader, operation) is OperationStage.FAILED)
    assert stages(leader)["node-4"] is NodeStage.REMOVED
    before = leader.host.digest()
    assert await refusal_of(leader) in ("TOKEN_EXPIRED", "TOKEN_UNKNOWN")
    assert leader.host.digest() == before


async def test_a_follower_redirects_to_the_leader(leader: Running) -> None:
    await add(leader)
    leader.host.lead(0, "node-2")
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        await join(leader)
    assert error_info(caught.value).metadata["leader_address"] == "127.0.0.1:7270"


async def test_a_removed_node_leaves_every_shard(leader: Running) -> None:
    operation = await begin(leader, commands.BeginRemove("node-3", "ops"))
    await until(lambda: stage_of(leader, operation) is OperationStage.DONE)
    assert voters(leader) == {frozenset({"node-1", "node-2"})}
    listed = await leader.admin.ListNodes(admin_pb2.ListNodesRequest(), timeout=SECONDS)
    assert [node.node for node in listed.nodes] == ["node-1", "node-2"]


async def test_a_leader_transfers_leadership_instead_of_removing_itself(leader: Running) -> None:
    await begin(leader, commands.BeginRemove("node-1", "ops"))
    await until(lambda: not any(shard.is_leader for shard in leader.host.shards.values()))
    assert all(shard.changes == [] for shard in leader.host.shards.values())


async def test_a_node_removed_from_the_metadata_transfers_all_leadership(leader: Running) -> None:
    """It may have missed the operation that removed it from the metadata shard, and will never learn of it now."""
    metadata = leader.host.shards[0]
    metadata.configuration = initial_configuration(
        place for place in metadata.configuration.voters if place.node != "node-1"
    )
    leader.host.lead(0, "node-2")
    leader.node.parts.events.membership_changed(0)
    await until(lambda: not any(shard.is_leader for shard in leader.host.shards.values()))
    assert all(shard.changes == [] for shard in leader.host.shards.values())


async def test_a_sole_voter_transfers_leadership_once_there_is_another(leader: Running) -> None:
    """A replaced node leaves the metadata shard within a second, but its other shards may take hours to copy."""
    await add(leader)
    await join(leader)
    metadata, shard = leader.host.shards[0], leader.host.shards[1]
    shard.configuration = Configuration(
        (Place("node-1", "node-1", "127.0.0.1", 1),), (Place("node-4+9", "node-4", "127.0.0.1", 4),)
    )
    metadata.configuration = initial_configuration(
        place for place in metadata.configuration.voters if place.node != "node-1"
    )
    leader.host.lead(0, "node-2")
    leader.host.connected = frozenset({"node-4"})
    shard.caught_up.add("node-4")
    leader.node.parts.events.membership_changed(1)
    await until(lambda: not shard.is_leader)
    assert shard.changes == [Promote("node-4+9")]


async def test_no_shard_adds_a_node_before_its_storage_id_is_known(leader: Running) -> None:
    """The previous machine of that name may return at that moment, with most of the log."""
    metadata = leader.host.shards[0]
    metadata.is_configuration_applied = False
    await add(leader)
    await join(leader)
    connect(leader, "node-4")
    leader.node.parts.nodes.placing.wake()
    with pytest.raises(TimeoutError):
        async with asyncio.timeout(1):
            await until(lambda: any(shard.changes for shard in leader.host.shards.values()))
    metadata.is_configuration_applied = True
    await until(lambda: all(shard.learners == ("node-4",) for shard in leader.host.shards.values()))


async def test_no_replica_that_a_majority_needs_is_removed(leader: Running) -> None:
    leader.host.connected -= {"node-2"}
    leader.host.shards[0].leader = leader.node.settings.node
    operation = await begin(leader, commands.BeginRemove("node-3", "ops"))
    with pytest.raises(TimeoutError):
        async with asyncio.timeout(1):
            await until(lambda: stage_of(leader, operation) is not OperationStage.RUNNING)
    assert voters(leader) == {frozenset({"node-1", "node-2", "node-3"})}
    connect(leader, "node-2")
    await until(lambda: stage_of(leader, operation) is OperationStage.DONE)


async def test_a_node_that_lost_its_disk_rejoins_after_its_old_replicas_are_removed(leader: Running) -> None:
    token = Token("node-3", b"\4" * 32, b"", is_tls=False)
    request = join_request(token=token.text, certificate_request=signing_request("node-3"))
    for shard in leader.host.shards.values():
        shard.is_configuration_applied = False
    expires_ms = leader.host.shards[0].clock_ms + HOUR_MS
    replace = commands.BeginReplace("node-3", "node-3", "", token.digest, expires_ms, "ops")
    operation = await begin(leader, replace)
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        await leader.admin.Join(request, timeout=SECONDS)
    assert error_info(caught.value).reason == "COPIES_LEAVING"
    for shard in leader.host.shards.values():
        shard.is_configuration_applied = True
    leader.node.parts.nodes.placing.wake()
    await until(lambda: voters(leader) == {frozenset({"node-1", "node-2"})})
    leader.host.connected -= {"node-3"}
    await leader.admin.Join(request, timeout=SECONDS)
    connect(leader, "node-3")
    for shard in leader.host.shards.values():
        shard.caught_up.add("node-3")
    await until(lambda: stage_of(leader, operation) is OperationStage.DONE)
    assert voters(leader) == {frozenset({"node-1", "node-2", "node-3"})}
    assert all(shard.configuration.member_on("node-3") != "node-3" for shard in leader.host.shards.values())


async def test_an_unhealthy_replica_changes_no_members_and_ends_no_operation(leader: Running) -> None:
    shards = leader.host.shards
    shards[0].health = "damaged"
    operation = await begin(leader, commands.BeginRemove("node-3", "ops"))
    with pytest.raises(TimeoutError):
        async with asyncio.timeout(1):
            await until(lambda: any(shard.changes for shard in shards.values()))
    shards[0].health, shards[2].health = "ok", "damaged"
    leader.node.parts.nodes.placing.wake()
    await until(lambda: voters(leader) == {frozenset({"node-1", "node-2"})})
    asked = admin_pb2.GetOperationRequest(operation=operation)
    shown = (await leader.admin.GetOperation(asked, timeout=SECONDS)).operation
    assert shown.stage == admin_pb2.OPERATION_STAGE_RUNNING
    assert shown.text == "blocked: node-1's replica of shard 2 is unhealthy (damaged)"
    shards[2].health = "ok"
    await until(lambda: stage_of(leader, operation) is OperationStage.DONE)


async def test_an_operation_names_the_nodes_that_lack_disk_space(
    leader: Running, monkeypatch: pytest.MonkeyPatch
) -> None:
    copies = (PeerProgress("node-2", 9, 0, False), PeerProgress("node-3", 9, 0, False, lacks_space=True))
    monkeypatch.setattr(leader.host.shards[0], "peer_progress", lambda: copies)
    asked = admin_pb2.GetOperationRequest(operation=await add(leader))
    shown = (await leader.admin.GetOperation(asked, timeout=SECONDS)).operation
    assert shown.text == "new replicas are waiting for disk space on node-3"
    # There is space for messages, but not for a new replica.
    copies = (PeerProgress("node-2", 9, 0, False, rejects_new_replicas=True), PeerProgress("node-3", 9, 0, False))
    shown = (await leader.admin.GetOperation(asked, timeout=SECONDS)).operation
    assert shown.text == "new replicas are waiting for disk space on node-2"
    leader.host.rejects_new_replicas = True
    shown = (await leader.admin.GetOperation(asked, timeout=SECONDS)).operation
    assert shown.text == "new replicas are waiting for disk space on node-1, node-2"
    leader.host.rejects_new_replicas, leader.host.write_error = False, DiskFull("nearly full")
    shown = (await leader.admin.GetOperation(asked, timeout=SECONDS)).operation
    assert shown.text == "new replicas are waiting for disk space on node-1, node-2"


async def test_an_unhealthy_replica_blocks_rejoining_under_the_same_name(leader: Running) -> None:
    token = Token("node-3", b"\4" * 32, b"", is_tls=False)
    request = join_request(token=token.text, certificate_request=signing_request("node-3"))
    expires_ms = leader.host.shards[0].clock_ms + HOUR_MS
    await begin(leader, commands.BeginReplace("node-3", "node-3", "", token.digest, expires_ms, "ops"))
    await until(lambda: voters(leader) == {frozenset({"node-1", "node-2"})})
    leader.host.connected -= {"node-3"}
    leader.host.shards[2].health = "damaged"
    before = leader.host.digest()
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        await leader.admin.Join(request, timeout=SECONDS)
    assert (error_info(caught.value).reason, "shard 2 is unhealthy: damaged" in str(caught.value)) == (
        "COPIES_LEAVING",
        True,
    )
    assert leader.host.digest() == before
    leader.host.shards[2].health = "ok"
    await leader.admin.Join(request, timeout=SECONDS)


async def test_nothing_moves_before_the_first_operation(leader: Running) -> None:
    """Until then the registry may lack a bootstrap member, which is no reason to remove it."""
    shard = leader.host.shards[1]
    shard.configuration = initial_configuration(
        (*shard.configuration.voters, Place("node-9", "node-9", "127.0.0.1", 1))
    )
    leader.node.parts.nodes.placing.wake()
    await leader.create_topic()
    assert shard.changes == []


async def test_a_node_with_an_unreachable_address_is_rejected(tmp_path: Path) -> None:
    async with running(tmp_path, instant=True, members=MEMBERS, listen_peers="0.0.0.0:7171", insecure="true") as node:
        await settle(node)
        await add(node)
        before = node.host.digest()
        assert await refusal_of(node) == "WRONG_ADDRESS"
        assert node.host.digest() == before
        await join(node, peer_address="10.0.0.4:7071", client_address="10.0.0.4:7070")


@pytest.mark.parametrize(
    "host", ["node-2", "NODE-2", "bank.example.org", "a..b", "*.example.org", "b nk", "-a", "0.0.0.0", "[::]"]
)
async def test_no_certificate_is_issued_for_another_nodes_host(leader: Running, host: str) -> None:
    await leader.host.shards[0].propose(commands.PutNode("node-3", "Bank.example.org:7370", "127.0.0.1", 7371, ""))
    await add(leader)
    before = leader.host.digest()
    assert await refusal_of(leader, peer_address=f"{host}:7471") == "WRONG_ADDRESS"
    assert await refusal_of(leader, client_address=f"{host}:7470") == "WRONG_ADDRESS"
    assert leader.host.digest() == before
    await join(leader, client_address="node-4:7470", peer_address="four.example.org:7471")


async def test_a_new_node_knows_the_same_operators(tmp_path: Path) -> None:
    async with running(tmp_path, instant=True, members=MEMBERS, operators="Han, ops team") as node:
        await settle(node)
        await add(node)
        reply = await join(node)
    told = {setting.name: setting.value for setting in reply.settings}["operators"]
    assert load(None, {}, {"operators": told}).operators == ("Han", "ops team")


async def test_a_node_with_the_ca_key_signs_and_one_without_reports_it(tmp_path: Path) -> None:
    made = Authority(tmp_path / "certs")
    files = made.issue("node-1")
    given = {"peer_certificate": str(files.certificate), "peer_key": str(files.key), "peer_ca": str(files.ca)}
    async with running(tmp_path / "one", instant=True, members=MEMBERS, **given) as node:
        await settle(node)
        await add(node)
        before = node.host.digest()
        assert await refusal_of(node) == "NO_AUTHORITY"
        assert node.host.digest() == before
        # One signer is not connected, and the other is too far behind in the log.
        node.host.admitting = {"node-2", "node-3"}
        node.host.connected = frozenset({"node-3"})
        assert await refusal_of(node) == "NO_AUTHORITY"
        node.host.shards[0].caught_up = {"node-2", "node-3"}
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(
                node.host.shards[0], "peer_progress", lambda: [PeerProgress("node-3", 9, 0, False, has_backlog=True)]
            )
            assert await refusal_of(node) == "NOT_CAUGHT_UP", "which passes, so the machine asks again"
        with pytest.raises(grpc.aio.AioRpcError) as caught:
            await join(node)
        info = error_info(caught.value)
        assert (info.reason, info.metadata["retryable"]) == ("NOT_LEADER", "true")
        assert info.metadata["leader_address"] == "127.0.0.1:7370"
        assert node.host.shards[0].leader == "node-3"
        assert node.host.digest() == before
    given["peer_ca_key"] = str(made.key_path)
    async with running(tmp_path / "two", instant=True, members=MEMBERS, **given) as node:
        await settle(node)
        await add(node)
        reply = await join(node)
        asked = await node.admin.GetAuthority(admin_pb2.GetAuthorityRequest(), timeout=SECONDS)
    assert asked.authority == reply.authority == made.path.read_text()
    certificate = x509.load_pem_x509_certificate(reply.certificate.encode())
    assert is_issued_by(certificate, made.certificate)
    assert fingerprint_of(x509.load_pem_x509_certificate(asked.authority.encode())) == fingerprint_of(made.certificate)


async def test_replicas_follow_the_zones_before_the_first_operation(tmp_path: Path) -> None:
    """Bootstrap placement ignores zones, and zones may be corrected in the settings later."""
    zones = dict(zip((f"node-{number}" for number in range(1, 6)), "aabbc", strict=True))
    bootstrap_members = ",".join(
        f"{name}=127.0.0.1:7{name[-1]}71/127.0.0.1:7{name[-1]}70/{zones[name]}" for name in zones
    )
    places = [NodePlace(name, zone) for name, zone in zones.items()]
    wished = {shard: desired_voters(places, shard, replication_factor=3) for shard in range(4)}
    assert {len({zones[name] for name in wished[shard]}) for shard in wished} == {3}
    async with running(tmp_path, instant=True, members=bootstrap_members, copies="3") as node:

        def is_there(shard: int) -> bool:
            copy = node.host.shards[shard]
            # A leader that is to lose its replica transfers leadership, and leaves the rest to the next leader.
            return set(copy.voters) == wished[shard] if "node-1" in wished[shard] else copy.leader != "node-1"

        node.host.connected |= set(zones) - {"node-1"}
        for copy in node.host.shards.values():
            copy.caught_up |= set(zones)
        await until(lambda: all(map(is_there, wished)))
        assert lookup.operations(view(node), 0, 1) == []
