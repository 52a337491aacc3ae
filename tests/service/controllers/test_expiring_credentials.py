"""A node warns of the keys and client certificates that are in use although they expire within 14 days."""

import asyncio
import ssl
import time
from datetime import timedelta

import aiohttp
import pytest

from tallymq import AsyncTally, Tls
from tallymq.admin import AccessKey
from tallymq.proto import admin_pb2 as admin
from tallymq.proto import messaging_pb2 as messaging
from tallymq.service.core.access.authorizer import SYSTEM, Principal
from tallymq.service.core.admin.cluster.nodes import NodeAdmin
from tallymq.service.core.clients import expiry
from tallymq.service.core.clients.registry import Clients
from tallymq.service.core.identity.authenticator import Caller
from tallymq.service.core.shares.pool import Shares
from tests.service.gateway.linked import as_peer, as_server, linked
from tests.support.certificates import Authority
from tests.support.service.metrics import shown
from tests.support.service.running import SECONDS, running


async def used_key(node, through, user, days, *, is_used=True):
    """Create a user whose key expires in `days`, and make a call with it."""
    key = AccessKey.generate()
    async with AsyncTally(f"tally://{node.node.address}") as tally:
        await tally.admin.create_user(user, key, expires_after=timedelta(days=days))
    if is_used:
        metadata = [("authorization", f"Bearer {key.credential}")]
        await through.messaging.Route(messaging.RouteRequest(), metadata=metadata, timeout=SECONDS)
    return key.key_id


async def warned(node):
    parts = node.node.parts
    await parts.expiring_credentials.scan()
    _, report = await parts.broker.call(NodeAdmin.get_node, SYSTEM)
    return [(each.user, each.credential) for each in report.warnings.expiring_credentials]


async def test_a_key_is_named_if_it_is_in_use_and_expires_within_14_days_until_it_is_deleted(instant):
    key_id = await used_key(instant, instant, "soon", days=13)
    await used_key(instant, instant, "later", days=15)
    await used_key(instant, instant, "unused", days=13, is_used=False)

    assert await warned(instant) == [("soon", key_id)]
    users = (await instant.admin.ListUsers(admin.ListUsersRequest())).users
    (user,) = [each for each in users if each.expiring]
    assert shown(instant)["tallymq_credential_expiry_timestamp_seconds"] == [user.keys[0].expires_time_ms / 1_000]

    await instant.admin.DeleteUserKey(admin.DeleteUserKeyRequest(name="soon", key_id=key_id))
    assert not (await instant.admin.GetNode(admin.GetNodeRequest())).report.expiring_credentials


async def test_a_key_is_named_if_it_is_used_only_through_a_gateway(tmp_path):
    made = Authority(tmp_path / "ca")
    async with (
        running(tmp_path, instant=True, **as_peer(made.issue("node-1"))) as node,
        linked(node.node.address, **as_peer(made.issue("gateway-1", is_gateway=True))) as through,
    ):
        key_id = await used_key(node, through, "shop", days=1)
        assert await warned(node) == [("shop", key_id)]


@pytest.mark.long
async def test_certificates_are_named_from_grpc_at_a_gateway_and_http_at_a_node(tmp_path):
    made = Authority(tmp_path / "ca")
    own, gateways = made.issue("node-1", days=30), made.issue("gateway-1", days=30, is_gateway=True)
    async with (
        running(tmp_path, instant=True, **as_peer(own), **as_server(own, client_ca=made.path)) as node,
        linked(node.node.address, **as_peer(gateways), **as_server(gateways, client_ca=made.path)) as through,
    ):
        for name, days in (("soon", 2), ("later", 15)):
            files = made.issue(name, days=days)
            tls = Tls(files.ca, files.certificate, files.key)
            async with AsyncTally(f"tally://{through.gateway.address}", tls=tls) as tally:
                await tally.admin.list_topics()
        files = made.issue("script", days=3)
        context = ssl.create_default_context(cafile=files.ca)
        context.load_cert_chain(files.certificate, files.key)
        async with aiohttp.ClientSession() as http, http.get(f"{node.node.api_url}/v1/topics", ssl=context) as reply:
            assert reply.status == 200

        assert await warned(node) == [("soon", "certificate"), ("script", "certificate")]


async def test_a_credential_is_in_use_while_its_connection_is_open_and_for_a_day_after(monkeypatch):
    now_ns = time.time_ns()
    monkeypatch.setattr(expiry.time, "time_ns", lambda: now_ns)
    day_ns = 86_400 * 10**9
    clients = Clients("node-1", Shares(1))
    caller = Caller("192.0.2.1", True, "device", certificate_end_ms=(now_ns + 20 * day_ns) // 10**6)
    token = Principal("jwt:device", credential="jwt", expires_ms=now_ns // 10**6 + 60_000)
    with clients.connected("192.0.2.1:1", "mqtt", token, lambda: None, caller=caller):
        assert await clients.expiring() == []
        now_ns += 7 * day_ns
        assert [each.user for each in await clients.expiring()] == ["device"]
    now_ns += day_ns
    assert len(await clients.expiring()) == 1
    now_ns += day_ns
    assert await clients.expiring() == []


@pytest.mark.long
async def test_user_list_shows_each_expiry_and_warns_of_a_key_in_use(instant, bare_cli):
    key_id = await used_key(instant, instant, "soon", days=13)
    await used_key(instant, instant, "unused", days=13, is_used=False)
    await warned(instant)

    ran = await asyncio.to_thread(bare_cli, "user", "list", "--server", str(instant.node.address), "-o", "json")

    assert [(bool(each["expires_time"]), len(each["expiring"])) for each in ran.data] == [(True, 1), (True, 0)]
    assert ran.err.count("Warning") == 1
    assert f"The access key {key_id} of soon expires at" in ran.err
