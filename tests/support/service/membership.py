"""A node in this process that is one of three members, and the calls that change the members."""

from collections.abc import Awaitable

import grpc
import pytest

from tallymq.proto import admin_pb2
from tallymq.txn.model import commands as c
from tests.support.service.running import Running, error_info

NAMES = ("node-1", "node-2", "node-3")


async def refused(call: Awaitable[object]) -> str:
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        await call
    return error_info(caught.value).reason


async def of_three(node: Running, connected: tuple[str, ...] = NAMES[1:]) -> Running:
    """Make the node one of three, with the given peers connected. No shard's membership changes meanwhile."""
    node.host.connected = frozenset(connected)
    for shard in node.host.shards.values():
        shard.voters = NAMES
        shard.is_configuration_applied = False
    for name in NAMES:
        await node.host.shards[0].propose(c.PutNode(name, f"{name}:7070", name, 7071, f"zone of {name}"))
    return node


def add(**changes: object) -> admin_pb2.AddNodeRequest:
    return admin_pb2.AddNodeRequest(**{"node": "node-4", "zone": "z"} | changes)
