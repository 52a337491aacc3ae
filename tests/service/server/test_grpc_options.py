"""gRPC channel options. grpcio ignores a name that it does not know, so a misspelt one has no effect and no error."""

import asyncio
import re
import socket
from pathlib import Path

import pytest
from grpc._cython import cygrpc
from h2.connection import H2Connection
from h2.events import ConnectionTerminated, PingAckReceived

from tallymq.proto import admin_pb2, admin_pb2_grpc
from tallymq.service.bootstrap.calls import _channel
from tallymq.service.fronts.grpc.server import GRPC_OPTIONS
from tests.support.service.running import SECONDS, running

ROOT = Path(__file__).resolve().parents[3]
PING_INTERVAL = "grpc.http2.min_ping_interval_without_data_ms"


def test_grpcio_knows_every_option_that_the_source_names() -> None:
    sources = [path.read_text() for folder in ("service", "sdk") for path in (ROOT / folder).rglob("*.py")]
    names = {name for source in sources for name in re.findall(r'"(grpc\.[a-z0-9_.]+)", ', source)}
    library = Path(cygrpc.__file__).read_bytes()
    assert PING_INTERVAL in names
    assert [name for name in names if name.encode() + b"\0" not in library] == []


async def test_a_client_without_a_call_may_ping_as_often_as_the_interval_allows(tmp_path, monkeypatch) -> None:
    options = dict(GRPC_OPTIONS)
    assert options[PING_INTERVAL] < 5_000
    monkeypatch.setattr(
        "tallymq.service.fronts.grpc.server.GRPC_OPTIONS", tuple((options | {PING_INTERVAL: 0}).items())
    )
    async with running(tmp_path, instant=True) as served, asyncio.timeout(SECONDS):
        reader, writer = await asyncio.open_connection(served.node.address.host, served.node.address.port)
        connection, acknowledged = H2Connection(), 0
        connection.initiate_connection()
        connection.ping(bytes(8))
        # gRPC disconnects a client at its third early ping.
        while acknowledged < 10:
            writer.write(connection.data_to_send())
            received = await reader.read(1 << 16)
            assert received
            for event in connection.receive_data(received):
                assert not isinstance(event, ConnectionTerminated), event.additional_data
                if isinstance(event, PingAckReceived):
                    acknowledged += 1
                    connection.ping(bytes(8))
        writer.close()
        await writer.wait_closed()


@pytest.mark.sample(1, rest="long")
@pytest.mark.parametrize("variable", ["http_proxy", "https_proxy", "grpc_proxy", "GRPC_ADDRESS_HTTP_PROXY"])
async def test_joining_ignores_proxy_variables(tmp_path, monkeypatch, variable) -> None:
    def ask(address):
        with _channel(address, None) as channel:
            return admin_pb2_grpc.AdminStub(channel).GetAuthority(admin_pb2.GetAuthorityRequest(), timeout=SECONDS)

    async with running(tmp_path, instant=True) as served:
        with socket.socket() as proxy:
            # Bound but not listening: a call through it fails at once.
            proxy.bind(("127.0.0.1", 0))
            scheme = "" if variable.isupper() else "http://"
            monkeypatch.setenv(variable, f"{scheme}127.0.0.1:{proxy.getsockname()[1]}")
            monkeypatch.setenv("GRPC_ADDRESS_HTTP_PROXY_ENABLED_ADDRESSES", "127.0.0.1")
            monkeypatch.setenv("no_grpc_proxy", "")
            assert await asyncio.to_thread(ask, str(served.node.address)) == admin_pb2.GetAuthorityReply()
