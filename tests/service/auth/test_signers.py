"""Only a voter of the metadata shard that has the CA key can admit nodes."""

from pathlib import Path

import grpc
import pytest

from tallymq.proto import admin_pb2
from tallymq.raftlog.membership import initial_configuration
from tests.support.certificates import Authority
from tests.support.service.membership import NAMES, add, of_three, refused
from tests.support.service.running import SECONDS, error_info, running

A = admin_pb2


async def test_no_operation_starts_without_a_voter_that_can_sign(tmp_path: Path) -> None:
    authority = Authority(tmp_path)
    files = authority.issue("node-1")
    given = {"peer_certificate": str(files.certificate), "peer_key": str(files.key), "peer_ca": str(files.ca)}
    async with running(tmp_path, instant=True, **given) as node:
        await of_three(node)
        places = node.host.shards[0].configuration.voters
        node.host.shards[0].configuration = initial_configuration(places[:2], places[2:])
        node.host.admitting = {"node-3"}
        before = node.state()
        for dry_run in (True, False):
            replace = A.ReplaceNodeRequest(node="node-2", by="node-4", dry_run=dry_run)
            assert await refused(node.admin.ReplaceNode(replace)) == "NO_AUTHORITY"
            assert await refused(node.admin.AddNode(add(dry_run=dry_run))) == "NO_AUTHORITY"
        assert node.state() == before
        node.host.admitting = {"node-2"}
        same = A.ReplaceNodeRequest(node="node-2", by="node-2", dry_run=True)
        assert await refused(node.admin.ReplaceNode(same)) == "NO_AUTHORITY", "it has no vote by then"
        await node.admin.AddNode(add(), timeout=SECONDS)
    async with running(tmp_path / "able", instant=True, peer_ca_key=str(authority.key_path), **given) as node:
        await of_three(node)
        await node.admin.AddNode(add(), timeout=SECONDS)


async def test_a_signer_is_required_if_peers_trust_only_a_parent_authority(tmp_path: Path) -> None:
    files, above = Authority(tmp_path).issue("node-1"), Authority(tmp_path, "above")
    given = {"peer_certificate": str(files.certificate), "peer_key": str(files.key), "peer_ca": str(above.path)}
    async with running(tmp_path, instant=True, **given) as node:
        await of_three(node)
        assert await refused(node.admin.AddNode(add())) == "NO_AUTHORITY"


async def test_an_unreachable_signer_is_retryable_unless_it_is_being_replaced(tmp_path: Path) -> None:
    files = Authority(tmp_path).issue("node-1")
    given = {"peer_certificate": str(files.certificate), "peer_key": str(files.key), "peer_ca": str(files.ca)}
    async with running(tmp_path, instant=True, **given) as node:
        await of_three(node, connected=("node-3",))
        node.host.admitting = {"node-2"}
        with pytest.raises(grpc.aio.AioRpcError, match="node-2; no other") as caught:
            await node.admin.AddNode(add(), timeout=SECONDS)
        info = error_info(caught.value)
        assert (info.reason, info.metadata["retryable"]) == ("NODE_UNREACHABLE", "true")
        replace = A.ReplaceNodeRequest(node="node-2", by="node-4")
        assert await refused(node.admin.ReplaceNode(replace)) == "NO_AUTHORITY"
        node.host.connected = frozenset(NAMES[1:])
        await node.admin.AddNode(add(), timeout=SECONDS)


async def test_a_plan_warns_if_it_leaves_fewer_than_two_signers_or_three_nodes(tmp_path: Path) -> None:
    files = Authority(tmp_path).issue("node-1")
    given = {"peer_certificate": str(files.certificate), "peer_key": str(files.key), "peer_ca": str(files.ca)}
    async with running(tmp_path, instant=True, **given) as node:
        await of_three(node)

        async def removal(name: str) -> str:
            request = A.RemoveNodeRequest(node=name, dry_run=True)
            return (await node.admin.RemoveNode(request, timeout=SECONDS)).steps[-1].text

        async def replacement(old: str, new: str) -> str:
            request = A.ReplaceNodeRequest(node=old, by=new, dry_run=True)
            return (await node.admin.ReplaceNode(request, timeout=SECONDS)).steps[-1].text

        node.host.admitting = {"node-2"}
        assert "no reachable voter of shard 0 can sign" in await removal("node-2")
        assert "no reachable voter of shard 0 can sign" in await replacement("node-2", "node-4")
        assert "only node-2 can sign" in (await node.admin.AddNode(add(dry_run=True), timeout=SECONDS)).steps[-1].text
        node.host.admitting = {"node-2", "node-3"}
        assert "To make node-1 a signer, set `peer_ca_key`" in await removal("node-2")
        for new in ("node-2", "node-4"):
            assert f"{new} gets the CA's key (--host with --ca-key), only node-3" in await replacement("node-2", new)
        assert "Warning" not in await replacement("node-1", "node-4")
        assert "sign" not in await removal("node-1")
        assert "two nodes tolerate no loss" in await removal("node-1")
