"""The gRPC listener, which nodes and gateways share, closes the connection of a client that answers no ping."""

import asyncio

from tallymq.service.fronts.grpc import server
from tests.support.service.running import running

PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
SETTINGS, SETTINGS_ACK = bytes.fromhex("000000040000000000"), bytes.fromhex("000000040100000000")
SPEED_UP = 100
GRPC_DEFAULT_S = 60
"""How long gRPC waits for a ping's answer unless it is told otherwise."""


async def test_a_silent_client_is_dropped_by_our_limits_and_not_by_those_of_grpc(tmp_path, monkeypatch):
    quick = [(name, value // SPEED_UP if name.endswith("_ms") else value) for name, value in server.GRPC_OPTIONS]
    monkeypatch.setattr(server, "GRPC_OPTIONS", quick)
    async with running(tmp_path, instant=True) as started:
        reader, writer = await asyncio.open_connection(started.node.address.host, started.node.address.port)
        writer.write(PREFACE + SETTINGS)
        await reader.read(1)
        writer.write(SETTINGS_ACK)
        await asyncio.wait_for(reader.read(), GRPC_DEFAULT_S / 2)
        writer.close()
        assert reader.at_eof()
