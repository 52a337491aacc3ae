"""Which gateways a node accepts, and that none weakens its rules for clients."""

import asyncio
from contextlib import nullcontext
from dataclasses import replace

import grpc
import pytest
from msgspec import structs

from tallymq.proto import admin_pb2, admin_pb2_grpc
from tallymq.raftlog.transport.acceptor import HANDSHAKES_MAX
from tallymq.service.config.loading import load
from tallymq.service.config.settings import SettingsError
from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.errors import Refused
from tallymq.service.gateway.admission import Admission, GatewayRejected
from tallymq.service.gateway.link import PLAIN_METHOD, SERVICE
from tests.service.gateway.linked import as_peer, as_server, linked, unstarted
from tests.support.certificates import Authority
from tests.support.operations import admin_of
from tests.support.secure import Certificates, channel_of_loop
from tests.support.service.running import SECONDS, error_info, running
from tests.support.waiting import until


@pytest.fixture
def own(authority):
    return authority.issue("gateway-1", is_gateway=True)


@pytest.fixture
def stranger(tmp_path):
    return Authority(tmp_path / "stranger")


@pytest.fixture
async def strict(tmp_path, authority):
    """A node that requires client certificates, of the same authority as its own."""
    files = authority.issue("node-1")
    options = as_peer(files) | as_server(files, client_ca=authority.path)
    async with running(tmp_path, instant=True, operators="ann", **options) as node:
        yield node


async def rejection(node, /, **options):
    with pytest.raises(SettingsError, match="rejects this gateway") as caught:
        await asyncio.wait_for(unstarted(node.node.address, **options).start(print), SECONDS)
    return str(caught.value)


@pytest.mark.long
async def test_only_a_gateway_certificate_of_the_clusters_authority_is_accepted(strict, authority, own, stranger):
    serving, client = as_server(own, client_ca=authority.path), authority.issue("ann")
    as_client = {"upstream_ca": str(authority.path), "upstream_certificate": str(client.certificate)}
    as_client["upstream_key"] = str(client.key)
    assert "needs a certificate" in await rejection(strict)
    assert "needs a certificate of the cluster's authority" in await rejection(strict, **serving, **as_client)
    for files in (client, authority.issue("removed-node")):
        assert "not a gateway's" in await rejection(strict, **serving, **as_peer(files))
    foreign = replace(stranger.issue("gateway-1", is_gateway=True), ca=authority.path)
    assert "certificate is not accepted here" in await rejection(strict, **serving, **as_client, **as_peer(foreign))


async def test_a_gateway_must_verify_its_clients_as_the_nodes_do(strict, own, stranger):
    assert "require client certificates" in await rejection(strict, **as_peer(own), **as_server(own))
    other_clients = as_server(own, client_ca=stranger.path)
    assert "not in the client_ca of the nodes" in await rejection(strict, **as_peer(own), **other_clients)


async def test_the_node_authorizes_the_client_and_not_the_gateway(strict, authority, own):
    async with linked(strict.node.address, **as_peer(own), **as_server(own, client_ca=authority.path)) as through:
        reasons = []
        for name in ("ann", "bob"):
            authority.issue(name)
            async with channel_of_loop(through.gateway.address, Certificates(authority.folder, name)) as channel:
                request = admin_pb2.CancelOperationRequest(operation=7)
                with pytest.raises(grpc.aio.AioRpcError) as caught:
                    await admin_pb2_grpc.AdminStub(channel).CancelOperation(request, timeout=SECONDS)
                reasons.append(error_info(caught.value).reason)
    assert reasons == ["UNKNOWN_OPERATION", "NOT_AN_OPERATOR"]


async def test_a_gateway_that_does_not_verify_its_clients_cannot_name_them(tmp_path, authority, own):
    async with (
        running(tmp_path, instant=True, operators="ann", **as_peer(authority.issue("node-1"))) as node,
        linked(node.node.address, **as_peer(own)) as through,
    ):
        assert "needs a certificate" in await rejection(node)
        with pytest.raises(Refused, match="NOT_AN_OPERATOR"):
            await admin_of(through.gateway.core.forwarding).operations.cancel_operation(Principal("ann"), 7)


@pytest.mark.sample(1, rest="long")
@pytest.mark.parametrize(("is_public", "error"), [(False, "UNKNOWN_OPERATION"), (True, "NOT_AN_OPERATOR")])
async def test_anonymous_clients_of_a_public_gateway_cannot_change_nodes(
    is_public, error, tmp_path, authority, monkeypatch
):
    # The gateway takes its loopback address for a public one, so that the test listens on no other.
    monkeypatch.setattr("tallymq.service.gateway.admission.is_public", lambda _settings: is_public)
    async with (
        running(tmp_path, instant=True, insecure="true", **as_peer(authority.issue("node-1"))) as node,
        linked(node.node.address) as through,
    ):
        with pytest.raises(Refused, match=error):
            await admin_of(through.gateway.core.forwarding).operations.cancel_operation(Principal(), 7)


@pytest.mark.parametrize(
    ("node", "gateway", "reason"),
    [
        ({"tls": True}, {}, ""),
        ({"tls": True}, {"listen": "192.0.2.1:1", "insecure": "true"}, "beyond loopback must too"),
        ({}, {"names": True}, ""),
        ({"operators": "ann"}, {"names": True}, "not in the client_ca"),
    ],
)
async def test_rules_for_clients_are_compared(node, gateway, reason, authority, own):
    def expanded(options):
        given = {key: value for key, value in options.items() if key not in ("tls", "names")}
        client_ca = authority.path if "names" in options else None
        return given | (as_server(own, client_ca=client_ca) if given != options else {})

    admission, hello = Admission(load(None, {}, expanded(node))), unstarted("a:1", **expanded(gateway))._hello()
    with pytest.raises(GatewayRejected, match=reason) if reason else nullcontext():
        admission.check_hello(hello, has_certificate=True)


async def test_a_gateway_that_is_too_old_is_rejected_by_its_version():
    admission, hello = Admission(load(None, {}, {})), unstarted("a:1")._hello()
    admission.check_hello(structs.replace(hello, version="0.11.0"), has_certificate=False)
    with pytest.raises(GatewayRejected, match=r"TallyMQ 0\.10\.0, which is too old"):
        admission.check_hello(structs.replace(hello, version="0.10.0"), has_certificate=False)


async def test_names_clusters_and_certificates_that_do_not_fit_are_explained(instant, own):
    assert "is the name of a node" in await rejection(instant, node="node-1")
    assert "is for cluster 'bank', the node is in 'tallymq'" in await rejection(instant, cluster="bank")
    assert "the node has no peer_certificate" in await rejection(instant, **as_peer(own))


async def test_a_node_may_accept_no_gateways(tmp_path):
    async with running(tmp_path, instant=True, gateways_max="0") as node:
        assert "accepts no gateways" in await rejection(node)


async def test_a_gateway_beyond_the_limit_waits_for_a_free_place(tmp_path):
    async with running(tmp_path, instant=True, gateways_max="1") as node:
        second = unstarted(node.node.address, node="gateway-2")
        async with linked(node.node.address):
            starting = asyncio.ensure_future(second.start(print))
            await until(lambda: "gateways_max" in str(second._report()))
        await asyncio.wait_for(starting, SECONDS)
        assert [each.gateway for each in node.node.parts.gateways.statuses()] == ["gateway-2"]
        await second.stop(grace_s=0)


@pytest.mark.long
async def test_unfinished_handshakes_are_limited_and_do_not_keep_a_gateway_out(instant, monkeypatch):
    monkeypatch.setattr("tallymq.service.gateway.acceptor.HANDSHAKE_S", 10 * SECONDS)
    silent = [instant.channel.stream_stream(f"/{SERVICE}/{PLAIN_METHOD}")() for _ in range(HANDSHAKES_MAX + 3)]
    await until(lambda: sum(call.done() for call in silent) == 3)
    async with linked(instant.node.address) as through:
        assert through.gateway.is_ready
