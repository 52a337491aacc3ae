"""Credentials at a gateway, and which principals a node accepts from it."""

import grpc
import pytest

from tallymq.proto import messaging_pb2
from tallymq.service.core.access.authorizer import SYSTEM, Principal
from tallymq.service.gateway.admission import ClientRules
from tallymq.service.gateway.identities import accepted
from tests.service.core.identity.support import Users
from tests.service.gateway.linked import as_peer, linked
from tests.support.certificates import Authority
from tests.support.service.running import SECONDS, error_info, running


async def route(through, key):
    await through.messaging.Route(messaging_pb2.RouteRequest(), metadata=[("authorization", key)], timeout=SECONDS)


async def test_a_deleted_key_fails_at_once_although_the_gateway_has_cached_it(tmp_path):
    made = Authority(tmp_path / "ca")
    async with (
        running(tmp_path, instant=True, **as_peer(made.issue("node-1"))) as node,
        linked(node.node.address, **as_peer(made.issue("gateway-1", is_gateway=True))) as through,
    ):
        users = Users(node)
        key = await users.add_key("alice")
        await users.enforce()
        await route(through, f"Bearer {key}")
        with pytest.raises(grpc.aio.AioRpcError, match="secret is wrong"):
            await route(through, f"Bearer {key}0")
        await users.delete_key("alice", key)
        with pytest.raises(grpc.aio.AioRpcError) as failed:
            await route(through, f"Bearer {key}")
        assert error_info(failed.value).reason == "UNAUTHENTICATED"


async def test_a_gateway_without_a_certificate_says_that_it_cannot_take_keys(tmp_path):
    async with running(tmp_path, instant=True) as node, linked(node.node.address) as through:
        with pytest.raises(grpc.aio.AioRpcError, match="has no certificate"):
            await route(through, f"Bearer {await Users(node).add_key('alice')}")
        await route(through, "Bearer eyJhbGciOiJIUzI1NiJ9.e30.c2ln")


@pytest.mark.parametrize(
    ("credential", "has_certificate", "requires_certificate", "name"),
    [
        ("jwt", True, False, "alice"),
        ("jwt", False, False, ""),
        ("certificate", True, True, "alice"),
        ("certificate", True, False, ""),
        (SYSTEM.credential, True, True, ""),
    ],
)
def test_a_node_believes_only_what_a_gateway_can_know(credential, has_certificate, requires_certificate, name):
    clients = ClientRules(True, True, requires_certificate, frozenset())
    found = accepted(Principal("alice", credential=credential), clients, has_certificate=has_certificate)
    assert (found.name, found.credential) == (name, credential if name else "")
