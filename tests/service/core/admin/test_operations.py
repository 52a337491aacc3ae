"""Membership operations over gRPC: plans, errors, starting and cancelling."""

import hashlib
import re
from collections.abc import Awaitable, Callable
from pathlib import Path

import grpc
import pytest
import structlog

from tallymq.proto import admin_pb2
from tallymq.raftlog.membership import ChangeRejection
from tallymq.raftlog.raft.progress import PeerProgress
from tallymq.service.auth import tokens
from tallymq.service.core.access.authorizer import CLUSTER, Action, Authorizer, Principal
from tallymq.service.core.errors import Refused
from tallymq.service.fronts.admin.handlers import Admin
from tallymq.service.server.node import now_ms
from tallymq.txn.model import commands as c
from tallymq.txn.model.types import OperationStage
from tallymq.txn.queries import lookup
from tests.support.certificates import Authority
from tests.support.service.membership import NAMES, add, of_three, refused
from tests.support.service.running import SECONDS, Running, error_info, running

pytestmark = pytest.mark.sample(1, rest="long")

A = admin_pb2


def join(token: tokens.Token, key: bytes = b"k") -> c.Join:
    return c.Join(token.node, token.digest, key, "n:1", "n", 1)


async def test_a_dry_run_says_what_would_happen_and_changes_nothing(instant: Running) -> None:
    node = await of_three(instant)
    calls = {
        node.admin.AddNode: add(dry_run=True),
        node.admin.RemoveNode: A.RemoveNodeRequest(node="node-3", dry_run=True),
        node.admin.ReplaceNode: A.ReplaceNodeRequest(node="node-3", by="node-4", dry_run=True),
        node.admin.TransferShard: A.TransferShardRequest(shard=2, node="node-2", dry_run=True),
    }
    before = node.state()
    for call, request in calls.items():
        reply = await call(request, timeout=SECONDS)
        assert reply.steps
        assert not getattr(reply, "token", "")
        assert "operation" not in [field.name for field, _ in reply.ListFields()]
        assert node.state() == before
    assert node.host.shards[2].leader == "node-1"


async def test_a_node_is_added_with_a_token_of_which_only_the_digest_is_kept(instant: Running) -> None:
    node = await of_three(instant)
    before_ms = now_ms()
    reply = await node.admin.AddNode(add(token_lifetime_ms=60_000), timeout=SECONDS)
    token = tokens.parse(reply.token)
    assert (token.node, token.authority, token.is_tls) == ("node-4", b"", False)
    operation = reply.operation
    assert (operation.kind, operation.node, operation.stage) == (
        A.OPERATION_KIND_ADD, "node-4", A.OPERATION_STAGE_RUNNING,
    )  # fmt: skip
    assert (operation.wants, operation.waits_for) == ("node-4", "node-4")
    assert before_ms + 60_000 <= operation.token_end_time_ms <= now_ms() + 60_000
    stored = b"".join(value for shard in node.state() for _, value in shard)
    assert token.secret not in stored
    assert hashlib.sha256(token.secret).digest() in stored
    assert await node.host.shards[0].propose(join(token))
    shown = await node.admin.GetOperation(A.GetOperationRequest(operation=operation.operation), timeout=SECONDS)
    assert (shown.operation.waits_for, shown.operation.token_end_time_ms) == ("", 0)


async def test_every_token_is_unique(instant: Running) -> None:
    node = await of_three(instant)
    secrets = set()
    for _ in range(3):
        reply = await node.admin.AddNode(add(), timeout=SECONDS)
        secrets.add(tokens.parse(reply.token).secret)
        number = reply.operation.operation
        await node.admin.CancelOperation(A.CancelOperationRequest(operation=number), timeout=SECONDS)
    assert len(secrets) == 3


async def test_a_token_pins_the_cluster_authority(tmp_path: Path) -> None:
    files = Authority(tmp_path).issue("node-1")
    options = {
        "server_certificate": str(files.certificate), "server_key": str(files.key), "peer_ca": str(files.ca),
        "peer_certificate": str(files.certificate), "peer_key": str(files.key),
    }  # fmt: skip
    async with running(tmp_path, instant=True, **options) as node:
        operations = Admin(node.node.parts.core, node.node.parts.broker.call)
        await of_three(node)
        node.host.admitting = {"node-2"}
        reply = await operations.add_node(add(), Principal("han"))
        report = (await operations.get_node(A.GetNodeRequest(), Principal())).report
    token = tokens.parse(reply.token)
    assert (len(token.authority), token.is_tls) == (32, True)
    assert reply.operation.principal == "han"
    assert not report.admits, "it has no peer_ca_key"


def method(node: Running, call: str) -> Callable[[object, Principal], Awaitable[object]]:
    """Return a call as made by a client with a certificate."""
    return getattr(
        Admin(node.node.parts.core, node.node.parts.broker.call),
        re.sub(r"(?<=[a-z])(?=[A-Z])", "_", call).lower(),
    )


def changes(number: int = 1) -> dict[str, object]:
    """Return the requests that change the set of nodes."""
    return {
        "AddNode": add(), "RemoveNode": A.RemoveNodeRequest(node="node-3"),
        "ReplaceNode": A.ReplaceNodeRequest(node="node-3", by="node-5"),
        "TransferShard": A.TransferShardRequest(shard=2, node="node-2"),
        "CancelOperation": A.CancelOperationRequest(operation=number),
    }  # fmt: skip


@pytest.mark.parametrize("call", changes())
async def test_anonymous_clients_cannot_change_a_cluster_with_certificates(tmp_path: Path, call: str) -> None:
    files = Authority(tmp_path).issue("node-1")
    options = {
        "server_certificate": str(files.certificate), "server_key": str(files.key), "peer_ca": str(files.ca),
        "peer_certificate": str(files.certificate), "peer_key": str(files.key), "listen": "0.0.0.0:0",
    }  # fmt: skip
    async with running(tmp_path, instant=True, **options) as node:
        before = node.host.digest()
        with pytest.raises(Refused, match="without an access key") as caught:
            await method(node, call)(changes()[call], Principal(""))
        assert (caught.value.name, caught.value.row.definite) == ("NOT_AN_OPERATOR", True)
        assert "--credential-file" in caught.value.row.hint
        assert node.host.digest() == before
        with pytest.raises(Refused) as caught:
            await method(node, call)(changes()[call], Principal("han"))
        assert caught.value.name != "NOT_AN_OPERATOR"


@pytest.mark.parametrize("call", changes())
async def test_only_configured_operators_change_the_nodes(tmp_path: Path, call: str) -> None:
    async with running(tmp_path, instant=True, operators="han, ops team") as node:
        await of_three(node)
        before = node.host.digest()
        assert await refused(getattr(node.admin, call)(changes()[call])) == "NOT_AN_OPERATOR"
        with pytest.raises(Refused, match="leia is not in `operators`"):
            await method(node, call)(changes()[call], Principal("leia"))
        assert node.host.digest() == before
    Authorizer(("han", "ops team")).authorize(Principal("ops team"), Action.CHANGE_NODES, CLUSTER)


async def test_startup_warns_if_operators_are_set_without_client_certificates(tmp_path: Path) -> None:
    with structlog.testing.capture_logs() as logs:
        async with running(tmp_path, instant=True, operators="han"):
            pass
    assert [each["event"] for each in logs if "`client_certificate_required`" in each["event"]] != []


async def test_adding_to_a_standalone_node_explains_what_to_do(instant: Running) -> None:
    before = instant.state()
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        await instant.admin.AddNode(add(), timeout=SECONDS)
    info = error_info(caught.value)
    assert (info.reason, info.metadata["retryable"]) == ("SINGLE_NODE", "false")
    assert "`members`" in info.metadata["hint"]
    assert instant.state() == before


async def test_one_operation_runs_at_a_time(instant: Running) -> None:
    node = await of_three(instant)
    await node.admin.RemoveNode(A.RemoveNodeRequest(node="node-3"), timeout=SECONDS)
    before = node.state()
    assert await refused(node.admin.AddNode(add())) == "OPERATION_IN_PROGRESS"
    assert await refused(node.admin.AddNode(add(dry_run=True))) == "OPERATION_IN_PROGRESS"
    assert await refused(node.admin.RemoveNode(A.RemoveNodeRequest(node="node-2"))) == "OPERATION_IN_PROGRESS"
    assert node.state() == before


@pytest.mark.parametrize("dry_run", [True, False])
async def test_a_change_that_would_lose_a_shard_is_rejected(instant: Running, dry_run: bool) -> None:
    node = await of_three(instant, connected=("node-2",))
    before = node.state()
    remove = A.RemoveNodeRequest(node="node-2", dry_run=dry_run)
    assert await refused(node.admin.RemoveNode(remove)) == "WOULD_LOSE_QUORUM"
    same = A.ReplaceNodeRequest(node="node-2", by="node-2", dry_run=dry_run)
    assert await refused(node.admin.ReplaceNode(same)) == "WOULD_LOSE_QUORUM"
    for shard in node.host.shards.values():
        shard.voters = NAMES[:1]
    assert await refused(node.admin.RemoveNode(A.RemoveNodeRequest(node="node-1", dry_run=dry_run))) == "LAST_COPY"
    assert node.state() == before


async def test_a_dead_node_may_be_removed_or_replaced(instant: Running) -> None:
    node = await of_three(instant, connected=("node-2",))
    await node.admin.RemoveNode(A.RemoveNodeRequest(node="node-3", dry_run=True), timeout=SECONDS)
    replaced = await node.admin.ReplaceNode(A.ReplaceNodeRequest(node="node-3", by="node-4"), timeout=SECONDS)
    assert (replaced.operation.wants, replaced.operation.unwanted) == ("node-4", "node-3")
    assert lookup.node(node.host.shards[0].view, "node-4").zone == "zone of node-3"


async def test_state_machine_errors_keep_their_names(instant: Running) -> None:
    node = await of_three(instant)
    for dry_run in (True, False):
        assert await refused(node.admin.AddNode(add(node="node-3", dry_run=dry_run))) == "NODE_EXISTS"
        stranger = A.RemoveNodeRequest(node="node-9", dry_run=dry_run)
        assert await refused(node.admin.RemoveNode(stranger)) == "NOT_A_MEMBER"
        twice = A.ReplaceNodeRequest(node="node-1", by="node-2", dry_run=dry_run)
        assert await refused(node.admin.ReplaceNode(twice)) == "NODE_EXISTS"


async def test_nothing_starts_until_every_voter_is_registered(instant: Running) -> None:
    for shard in instant.host.shards.values():
        shard.voters = (*NAMES, "node-5")
    await of_three(instant)
    instant.host.shards[3].voters = (*NAMES, "node-5")
    before = instant.state()
    assert await refused(instant.admin.AddNode(add())) == "REGISTRY_NOT_READY"
    assert instant.state() == before


async def test_only_the_metadata_leader_accepts_operations(instant: Running) -> None:
    node = await of_three(instant)
    node.host.lead(0, "node-2")
    for call in (
        node.admin.AddNode(add()),
        node.admin.RemoveNode(A.RemoveNodeRequest(node="node-3")),
        node.admin.ReplaceNode(A.ReplaceNodeRequest(node="node-3", by="n")),
        node.admin.ListOperations(A.ListOperationsRequest()),
        node.admin.GetOperation(A.GetOperationRequest(operation=1)),
        node.admin.CancelOperation(A.CancelOperationRequest(operation=1)),
    ):
        assert await refused(call) == "NOT_LEADER"


async def test_operations_are_listed_the_newest_first(instant: Running) -> None:
    node = await of_three(instant)
    numbers = []
    for place in range(3):
        reply = await node.admin.AddNode(add(node=f"m{place}"), timeout=SECONDS)
        numbers.insert(0, reply.operation.operation)
        cancelled = await node.admin.CancelOperation(
            A.CancelOperationRequest(operation=reply.operation.operation), timeout=SECONDS
        )
        assert (cancelled.operation.stage, list(cancelled.steps)) == (A.OPERATION_STAGE_CANCELLED, [])
        assert cancelled.operation.ended_time_ms > 0
    listed = await node.admin.ListOperations(A.ListOperationsRequest(), timeout=SECONDS)
    assert [each.operation for each in listed.operations] == numbers
    page = await node.admin.ListOperations(A.ListOperationsRequest(before=numbers[0], limit=1), timeout=SECONDS)
    assert [each.operation for each in page.operations] == numbers[1:2]


async def test_cancelling_removes_a_joined_node_step_by_step(instant: Running) -> None:
    node = await of_three(instant)
    reply = await node.admin.ReplaceNode(A.ReplaceNodeRequest(node="node-3", by="node-4"), timeout=SECONDS)
    await node.host.shards[0].propose(join(tokens.parse(reply.token)))
    for shard in node.host.shards.values():
        shard.voters = ("node-1", "node-2", "node-4")
    number = reply.operation.operation
    before = node.state()
    planned = await node.admin.CancelOperation(
        A.CancelOperationRequest(operation=number, dry_run=True), timeout=SECONDS
    )
    assert node.state() == before
    cancelled = await node.admin.CancelOperation(A.CancelOperationRequest(operation=number), timeout=SECONDS)
    assert [(step.kind, step.node) for step in cancelled.steps] == [
        (A.PLAN_STEP_KIND_COPY, "node-3"), (A.PLAN_STEP_KIND_COUNT, "node-3"), (A.PLAN_STEP_KIND_TAKE_AWAY, "node-4"),
    ]  # fmt: skip
    assert planned.steps == cancelled.steps
    assert (cancelled.operation.stage, cancelled.operation.unwanted) == (A.OPERATION_STAGE_CANCELLING, "node-4")
    again = await node.admin.CancelOperation(A.CancelOperationRequest(operation=number), timeout=SECONDS)
    assert again.operation == cancelled.operation
    await node.host.shards[0].propose(c.EndOperation(number, OperationStage.CANCELLED, ""))
    ended = A.CancelOperationRequest(operation=number)
    assert await refused(node.admin.CancelOperation(ended)) == "OPERATION_ENDED"


async def test_cancelling_a_removal_keeps_the_node(instant: Running) -> None:
    node = await of_three(instant)
    reply = await node.admin.RemoveNode(A.RemoveNodeRequest(node="node-3"), timeout=SECONDS)
    assert [step.kind for step in reply.steps] == [A.PLAN_STEP_KIND_TAKE_AWAY]
    node.host.shards[1].voters = NAMES[:2]
    request = A.CancelOperationRequest(operation=reply.operation.operation)
    cancelled = await node.admin.CancelOperation(request, timeout=SECONDS)
    assert [(step.kind, list(step.shards)) for step in cancelled.steps] == [
        (A.PLAN_STEP_KIND_COPY, [1]), (A.PLAN_STEP_KIND_COUNT, [1]),
    ]  # fmt: skip
    assert (cancelled.operation.stage, cancelled.operation.wants) == (A.OPERATION_STAGE_CANCELLING, "node-3")
    again = await node.admin.CancelOperation(request, timeout=SECONDS)
    assert again == cancelled


async def test_leadership_is_transferred(instant: Running) -> None:
    node = await of_three(instant)
    request = A.TransferShardRequest(shard=2, node="node-2")
    reply = await node.admin.TransferShard(request, timeout=SECONDS)
    assert ([step.kind for step in reply.steps], reply.leader) == ([A.PLAN_STEP_KIND_HAND_OVER], "node-2")
    assert node.host.shards[2].leader == "node-2"
    assert await refused(node.admin.TransferShard(request)) == "NOT_LEADER"
    own = await node.admin.TransferShard(A.TransferShardRequest(shard=1, node="node-1"), timeout=SECONDS)
    assert (list(own.steps), own.leader) == ([], "node-1")


@pytest.mark.parametrize(
    ("refusal", "name"),
    [
        (ChangeRejection.NOT_CAUGHT_UP, "NOT_CAUGHT_UP"),
        (ChangeRejection.NOT_A_VOTER, "NOT_A_VOTER"),
        (ChangeRejection.NOT_IN_TIME, "TRANSFER_FAILED"),
        (ChangeRejection.NOT_READY, "CHANGE_IN_PROGRESS"),
        (ChangeRejection.CHANGE_IN_PROGRESS, "CHANGE_IN_PROGRESS"),
        (ChangeRejection.TRANSFER_IN_PROGRESS, "CHANGE_IN_PROGRESS"),
        (ChangeRejection.NOT_LEADER, "NOT_LEADER"),
    ],
)
async def test_a_failed_transfer_reports_why(instant: Running, refusal: ChangeRejection, name: str) -> None:
    node = await of_three(instant)
    node.host.shards[2].transfer_refusals.append(refusal)
    assert await refused(node.admin.TransferShard(A.TransferShardRequest(shard=2, node="node-2"))) == name


async def test_leadership_is_not_transferred_to_an_ineligible_node(instant: Running) -> None:
    node = await of_three(instant, connected=("node-2",))
    assert await refused(node.admin.TransferShard(A.TransferShardRequest(shard=2, node="node-9"))) == "NOT_A_VOTER"
    assert await refused(node.admin.TransferShard(A.TransferShardRequest(shard=2, node="node-3"))) == "NODE_UNREACHABLE"
    assert node.host.shards[2].leader == "node-1"


@pytest.mark.parametrize(("flaw", "name"), [("has_backlog", "NOT_CAUGHT_UP"), ("lacks_space", "DISK_FULL")])
async def test_a_dry_run_reports_an_ineligible_transfer_target(
    instant: Running, monkeypatch: pytest.MonkeyPatch, flaw: str, name: str
) -> None:
    node = await of_three(instant)
    monkeypatch.setattr(
        node.host.shards[2], "peer_progress", lambda: [PeerProgress("node-2", 9, 0, False, **{flaw: True})]
    )
    assert await refused(node.admin.TransferShard(A.TransferShardRequest(shard=2, node="node-2", dry_run=True))) == name


async def test_the_node_list_includes_registry_data(instant: Running) -> None:
    (alone,) = (await instant.admin.ListNodes(A.ListNodesRequest(), timeout=SECONDS)).nodes
    assert alone.stage in (A.NODE_STAGE_UNSPECIFIED, A.NODE_STAGE_JOINED)
    await of_three(instant)
    listed = (await instant.admin.ListNodes(A.ListNodesRequest(), timeout=SECONDS)).nodes
    assert (listed[0].stage, listed[0].zone) == (A.NODE_STAGE_JOINED, "zone of node-1")
