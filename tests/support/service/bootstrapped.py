"""A three-node cluster as seen from its first node, on the instant host."""

import asyncio
from collections.abc import Callable

from tallymq.proto import admin_pb2
from tallymq.service.auth.tokens import Token
from tallymq.txn.model import commands
from tallymq.txn.model.outcomes import OperationBegun
from tallymq.txn.model.types import OperationStage, View
from tallymq.txn.queries import lookup
from tests.service.bad_admin_requests import join_request
from tests.support.service.running import SECONDS, Running

MEMBERS = ",".join(f"node-{number}=127.0.0.1:7{number}71/127.0.0.1:7{number}70" for number in (1, 2, 3))
TOKEN = Token("node-4", b"\2" * 32, b"", is_tls=False)
HOUR_MS = 3_600_000


def view(node: Running) -> View:
    return node.host.shards[0].view


async def settle(node: Running) -> None:
    """Connect the peers, and wait until the first node has finished its startup writes."""
    node.host.connected |= {"node-2", "node-3"}
    await until(lambda: len(lookup.nodes(view(node))) == 3)


def connect(node: Running, *names: str) -> None:
    """Mark these peers as connected."""
    node.host.connected |= {*names}
    for name in names:
        node.node.events.peer_connected(name)


async def until(is_so: Callable[[], bool]) -> None:
    async with asyncio.timeout(SECONDS):
        while not is_so():  # noqa: ASYNC110 - what is awaited is seen from outside only
            await asyncio.sleep(0.01)


async def begin(node: Running, command: commands.Command) -> int:
    result = await node.host.shards[0].propose(command)
    assert isinstance(result, OperationBegun), result
    return result.operation


async def add(node: Running, token: Token = TOKEN, lifetime_ms: int = HOUR_MS) -> int:
    expires_ms = node.host.shards[0].clock_ms + lifetime_ms
    return await begin(node, commands.BeginAdd(token.node, "", token.digest, expires_ms, "ops"))


async def join(node: Running, **changes: object) -> admin_pb2.JoinReply:
    return await node.admin.Join(join_request(token=TOKEN.text, **changes), timeout=SECONDS)


def stage_of(node: Running, operation: int) -> OperationStage:
    found = lookup.operation(view(node), operation)
    assert found is not None
    return found.stage


def voters(node: Running) -> set[frozenset[str]]:
    return {frozenset(shard.voters) for shard in node.host.shards.values()}
