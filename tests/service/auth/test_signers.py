"""Who can let machines in: one that votes on the metadata and has the authority's key."""

from __future__ import annotations

from pathlib import Path

import grpc
import pytest

from tallymq.proto import admin_pb2
from tallymq.raftlog.membership import founding
from tallymq.service.core.admin.operations import NO_SIGNER_WARNING
from tests.service.core.admin.test_operations import NAMES, add, of_three, refused
from tests.service.running import SECONDS, error_info, running
from tests.support.certificates import Authority

A = admin_pb2


async def test_nothing_begins_where_nobody_with_a_vote_could_sign_the_machines_certificate(tmp_path: Path) -> None:
    authority = Authority(tmp_path)
    files = authority.issue("node-1")
    given = {"peer_certificate": str(files.certificate), "peer_key": str(files.key), "peer_ca": str(files.ca)}
    async with running(tmp_path, instant=True, **given) as node:
        await of_three(node)
        places = node.host.shards[0].configuration.voters
        node.host.shards[0].configuration = founding(places[:2], places[2:])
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


async def test_who_signs_is_asked_for_also_where_peers_know_the_authority_above_it_alone(tmp_path: Path) -> None:
    files, above = Authority(tmp_path).issue("node-1"), Authority(tmp_path, "above")
    given = {"peer_certificate": str(files.certificate), "peer_key": str(files.key), "peer_ca": str(above.path)}
    async with running(tmp_path, instant=True, **given) as node:
        await of_three(node)
        assert await refused(node.admin.AddNode(add())) == "NO_AUTHORITY"


async def test_who_may_sign_and_is_away_for_a_moment_is_waited_for_but_not_who_is_replaced(tmp_path: Path) -> None:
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


async def test_whoever_removes_the_last_that_can_sign_is_told_what_that_means(tmp_path: Path) -> None:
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
