"""Who may force a transaction's decision, and how that operator is recorded."""

import asyncio
from collections.abc import Sequence
from pathlib import Path

import grpc
import pytest

from tallymq.proto import admin_pb2
from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.errors import Refused
from tallymq.service.fronts.admin.handlers import Admin
from tallymq.txn.model.commands import Command, Decide
from tallymq.txn.model.outcomes import Result
from tests.support.service.bootstrapped import MEMBERS
from tests.support.service.checks import COMMITTED, id_of, prepare, transaction
from tests.support.service.running import SECONDS, Running, error_info, running

A = admin_pb2


def decision(**changes: object) -> admin_pb2.DecideTransactionRequest:
    plain = {"transaction_id": id_of(0), "commit": True, "operator": "han", "reason": "seen in the ledger"}
    return A.DecideTransactionRequest(**plain | changes)


def transactions(node: Running) -> Admin:
    """Return the Admin service as clients with a certificate call it."""
    return Admin(node.node.parts.core, node.node.parts.broker.call)


async def test_only_configured_operators_force_a_decision(tmp_path: Path) -> None:
    async with running(tmp_path, instant=True, operators="han") as node:
        await node.create_topic(queue_count=1)
        await prepare(node, "a")
        before = node.state()
        # The error is the same for any ID, so other clients cannot learn whether a transaction exists.
        for request in (decision(), decision(transaction_id=id_of(0, sequence=9))):
            with pytest.raises(Refused, match="leia is not in `operators`") as refused:
                await transactions(node).decide_transaction(request, Principal("leia"))
            assert refused.value.name == "NOT_AN_OPERATOR"
            with pytest.raises(grpc.aio.AioRpcError) as nameless:
                await node.admin.DecideTransaction(request, timeout=SECONDS)
            assert error_info(nameless.value).reason == "NOT_AN_OPERATOR"
        assert node.state() == before
        assert (await transaction(node, id_of(0))).decided_by == "", "every client may read it"
        reply = await transactions(node).decide_transaction(decision(), Principal("han"))
        assert (reply.transaction.state, reply.transaction.decided_by) == (
            COMMITTED,
            "operator han: seen in the ledger",
        )


@pytest.mark.sample(1, rest="long")
@pytest.mark.parametrize(
    ("principal", "operator", "reason", "expected"),
    [
        ("han", "han", "r", "operator han: r"),
        ("", "han", "r", "operator han: r"),
        ("leia", "han", "r", "operator leia (han): r"),
        # The text is truncated to a decision's size limit, whatever the certificate contains.
        ("é" * 64, "o" * 64, "r" * 255, f"operator {'é' * 30}… ({'o' * 64}): {'r' * 186}…"),
    ],
    ids=["itself", "nameless", "under another name", "too long"],
)
async def test_a_forced_decision_records_the_operators_certificate_name(
    instant: Running, principal: str, operator: str, reason: str, expected: str
) -> None:
    await instant.create_topic(queue_count=1)
    await prepare(instant, "a")
    reply = await transactions(instant).decide_transaction(
        decision(operator=operator, reason=reason), Principal(principal)
    )
    assert reply.transaction.decided_by == expected
    assert len(expected.encode()) <= 330


async def test_a_forced_decision_is_confirmed_even_if_leadership_is_lost_right_after(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with running(tmp_path, instant=True, members=MEMBERS, copies="3") as node:
        await node.create_topic(queue_count=1)
        await prepare(node, "a")
        shard = node.host.shards[(await transaction(node, id_of(0))).handle.shard]
        propose = shard.propose

        def propose_and_lose(command: Command, bodies: Sequence[bytes]) -> asyncio.Future[Result]:
            answer = propose(command, bodies)
            if isinstance(command, Decide):
                shard.leader = ""
            return answer

        monkeypatch.setattr(shard, "propose", propose_and_lose)
        reply = await transactions(node).decide_transaction(decision(), Principal("han"))
        assert reply.transaction.state == COMMITTED
