"""A new cluster counts a request with a proxy's header as one from another host, on every front that has headers."""

import aiohttp
import pytest

from tallymq.service.config.loading import load
from tallymq.service.config.settings import SUPERVISOR_SECRET
from tallymq.service.core.identity.authenticator import Caller, has_proxy_header, protects_secrets
from tallymq.service.fronts.http.guard import SUPERVISOR_HEADER, supervisor_assertion
from tallymq.service.gateway.admission import Admission, GatewayRejected
from tests.support.service.running import running
from tests.support.service.strangers import Stranger, new_cluster

PROXIED = {"X-Forwarded-For": "192.0.2.1"}


@pytest.mark.parametrize("name", ["Forwarded", "via", "X-Real-IP", "X-Forwarded-Proto", "x-forwarded-client-cert"])
def test_one_header_shows_a_proxy(name):
    assert has_proxy_header(["host", name])


def test_the_headers_of_clients_and_tracers_show_no_proxy():
    assert not has_proxy_header(["tallymq-forward", "Tallymq-Header-via", "traceparent", "x-request-id"])


def test_a_proxy_on_loopback_may_still_pass_keys_on():
    assert protects_secrets(Caller("127.0.0.6", is_proxied=True))


@pytest.mark.parametrize("server", ["node", "gateway"])
async def test_a_local_client_is_served_only_without_a_proxys_header(tmp_path, server):
    async with new_cluster(tmp_path, server) as ports:
        local = Stranger(ports)
        proxied = Stranger(ports, PROXIED)
        # The local client comes first, so that whatever the server caches for it is there for the other.
        direct = await local.over_grpc() | await local.over_http() | await local.over_tcp()
        through_proxy = await proxied.over_grpc() | await proxied.over_http()
    assert all(direct.values()), direct
    assert not any(through_proxy.values()), through_proxy


async def test_a_proxys_header_counts_behind_a_supervisor_too(tmp_path, monkeypatch):
    monkeypatch.setenv(SUPERVISOR_SECRET, "shared")
    claim = {SUPERVISOR_HEADER: supervisor_assertion("shared", Caller("127.0.0.1"))}
    async with running(tmp_path, instant=True) as node, aiohttp.ClientSession(node.node.api_url) as http:
        for headers, status in ((claim, 200), (claim | PROXIED, 401)):
            async with http.get("/v1/topics", headers=headers) as reply:
                assert reply.status == status


def test_only_an_insecure_node_links_to_a_gateway_without_a_certificate_through_a_proxy():
    Admission(load(None, {}, {"insecure": "true"})).check_certificate(None, is_local=False)
    with pytest.raises(GatewayRejected, match="through a proxy needs a certificate"):
        Admission(load(None, {}, {})).check_certificate(None, is_local=False)
