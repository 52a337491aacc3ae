"""Every proxy configuration in the manual leaves a new cluster closed to clients without a key."""

import asyncio
from contextlib import asynccontextmanager

import pytest

from tallymq.service.config.settings import SettingsError
from tests.service.gateway.linked import unstarted
from tests.support.proxy_guide import configurations, issue_certificate, running_proxy
from tests.support.service.strangers import Ports, Stranger, new_cluster
from tests.support.waiting import until

pytestmark = [
    pytest.mark.long,
    pytest.mark.needs_haproxy,
    pytest.mark.needs_nginx,
    pytest.mark.needs_linux,
    pytest.mark.parametrize("configuration", configurations(), ids=str),
]


@asynccontextmanager
async def proxied(folder, configuration, server):
    """Yield the ports of a proxy in front of a new cluster. One server stands for both of the page's gateways."""
    issue_certificate(folder / "certs")
    async with new_cluster(folder, server) as behind:
        front = Ports.free()
        ports = {7000: front.grpc, 7002: front.http, 8883: front.mqtt, 9800: front.remoting}
        ports |= {7080: behind.grpc, 7082: behind.http, 1883: behind.mqtt, 9876: behind.remoting}
        ports |= {7180: behind.grpc, 7182: behind.http}
        with running_proxy(configuration, folder, folder / "certs", ports):
            yield front


@pytest.mark.parametrize("server", ["node", "gateway"])
async def test_no_front_serves_a_client_without_a_key(tmp_path, configuration, server):
    async with proxied(tmp_path, configuration, server) as ports:
        if configuration.passes_tcp:
            stranger = Stranger(ports)
            served = await stranger.over_grpc() | await stranger.over_tcp()
        else:
            stranger = Stranger(ports, ca=tmp_path / "certs" / "ca.pem")
            served = await stranger.over_grpc() | await stranger.over_http()
    assert not any(served.values()), served


async def test_a_gateway_without_a_certificate_gets_no_link(tmp_path, configuration, caplog):
    tls = {} if configuration.passes_tcp else {"upstream_ca": str(tmp_path / "certs" / "ca.pem")}
    async with proxied(tmp_path, configuration, "node") as ports:
        starting = asyncio.create_task(unstarted(f"127.0.0.1:{ports.grpc}", **tls).start(print))
        # HAProxy resets the stream and drops its status, so only the node's log is sure to have the reason.
        await until(lambda: "through a proxy needs a certificate" in caplog.text)
        starting.cancel()
        [ending] = await asyncio.gather(starting, return_exceptions=True)
    assert isinstance(ending, asyncio.CancelledError | SettingsError)
