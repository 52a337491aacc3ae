"""Only a voter of the metadata shard that has the CA key can admit nodes."""

from __future__ import annotations

from pathlib import Path

import grpc
import pytest

from tallymq.proto import admin_pb2
from tallymq.raftlog.membership import initial_configuration
from tallymq.service.core.admin.cluster.membership import NO_SIGNER_WARNING
from tests.service.core.admin.test_operations import NAMES, add, of_three, refused
from tests.service.running import SECONDS, error_info, running
from tests.support.certificates import Authority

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


async def test_removing_the_last_signer_gives_a_warning(tmp_path: Path) -> None:
    files = Authority(tmp_path).issue("node-1")
    given = {"peer_certificate": str(files.certificate), "peer_key": str(files.key), "peer_ca": str(files.ca)}
    async with running(tmp_path, instant=True, **given) as node:
        await of_three(node)

        async def warned(node_name: str) -> list[int]:
            request = A.RemoveNodeRequest(node=node_name, dry_run=True)
            reply = await node.admin.RemoveNode(request, timeout=SECONDS)
            return [step.kind for step in reply.steps if step.text.endswith(NO_SIGNER_WARNING)]

        node.host.admitting = {"node-2"}
        assert await warned("node-2") == [A.PLAN_STEP_KIND_TAKE_AWAY]
        assert await warned("node-3") == []
        replace = A.ReplaceNodeRequest(node="node-2", by="node-4", dry_run=True)
        steps = (await node.admin.ReplaceNode(replace, timeout=SECONDS)).steps
        assert steps[-1].text.endswith(NO_SIGNER_WARNING), "it lets the other one in, and goes"
        node.host.admitting = {"node-2", "node-3"}
        assert await warned("node-2") == []
