"""Long-running clients: stream IDs run out, certificates are renewed, and hosts behind a DNS name go away."""

import asyncio
import contextlib
import shutil
import socket
import ssl
from collections.abc import Iterator
from pathlib import Path

import pytest

from tallymq import AsyncTally, Message, Tls
from tallymq._transport import channel as _channel
from tallymq._transport import tls as _tls
from tallymq._transport.channel import ADMIN, MESSAGING, Channels
from tallymq._transport.errors import BROKEN
from tallymq._transport.tls import Credentials, ssl_context
from tallymq.exceptions import ConfigurationError
from tallymq.proto import admin_pb2, messaging_pb2
from tests.support.certificates import Authority
from tests.support.nodes import Cluster
from tests.support.sdk.channels import protocol_of
from tests.support.sdk.fake_nodes import Knowing, serving
from tests.support.tcp_proxy import TcpProxy, serve_name
from tests.support.waiting import until

LAST_STREAM = 2**31 - 1
"""The highest HTTP/2 stream ID. A client's IDs are odd."""


@pytest.mark.long
async def test_a_connection_that_runs_out_of_stream_ids_is_replaced(cluster: Cluster, topic: str) -> None:
    """This happens after 2^30 acknowledgements. All users of the connection, including consumers, move to a new one."""
    got: list[str] = []
    async with AsyncTally(cluster.url, timeout_s=60) as tally:

        @tally.consumer(topic, group=f"g-{topic}")
        async def handle(message: Message) -> None:
            got.append(message.text())

        await tally.start()
        await tally.publish(topic, "before")
        await until(lambda: got)
        assert tally._runtime is not None
        worn = protocol_of(tally._runtime.cluster.channels.of(cluster.nodes[0].client_address))
        worn.connection._connection.highest_outbound_stream_id = LAST_STREAM
        # Force a new call, because the streams that are already open would continue forever.
        await tally._runtime.engine.routes.refresh()
        await tally.publish(topic, "after")
        await until(lambda: "after" in got)
    # The first message is delivered again if its acknowledgement was still on the way when the connection ended.
    assert set(got) == {"after", "before"}


async def test_opening_a_stream_fails_if_a_full_connection_is_lost(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """This happens when a machine goes down under heavy traffic. Nothing else would reopen a consumer's stream."""
    monkeypatch.setattr(_channel, "OPEN_TIMEOUT_S", 0.2)
    async with serving(Knowing({0: ""})) as address:
        channels = Channels(None)
        channel = channels.of(address)
        await channel.unary(MESSAGING + "Route", messaging_pb2.RouteRequest(), messaging_pb2.RouteReply, 30)
        protocol = protocol_of(channel)

        async def subscribe() -> None:
            async with channel.stream(MESSAGING + "Subscribe", messaging_pb2.SubscribeReply):
                pass

        # The transport does this when its write buffer is full.
        protocol.pause_writing()
        opening = asyncio.create_task(subscribe())
        await asyncio.sleep(0)
        protocol.connection._transport.abort()
        await asyncio.wait([opening], timeout=30)
        assert opening.done()
        assert isinstance(opening.exception(), BROKEN)
        channels.close()


@pytest.fixture
def files(tmp_path: Path) -> dict[str, Path]:
    """The paths of the node's and the client's certificate files."""
    names = ("ca", "server", "server-key", "client", "client-key")
    (tmp_path / "certificates").mkdir()
    return {name: tmp_path / "certificates" / f"{name}.pem" for name in names}


def renew(files: dict[str, Path], authority: Authority) -> None:
    """Replace the certificates with ones from another CA."""
    server, client = authority.issue("node-1"), authority.issue("a client")
    found = (authority.path, server.certificate, server.key, client.certificate, client.key)
    for path, new in zip(files.values(), found, strict=True):
        shutil.copy(new, path)


@pytest.mark.long
async def test_certificates_are_renewed_while_a_client_lives(tmp_path: Path, files: dict[str, Path]) -> None:
    renew(files, Authority(tmp_path / "first"))
    settings = {
        "server_certificate": str(files["server"]),
        "server_key": str(files["server-key"]),
        "client_ca": str(files["ca"]),
        "client_certificate_required": True,
    }
    tls = Tls(files["ca"], files["client"], files["client-key"])
    with Cluster.create(tmp_path / "node", node_count=1, settings=settings) as cluster:
        node = cluster.nodes[0]
        node.start()
        node.wait_ready()
        async with AsyncTally(cluster.url, tls=tls, timeout_s=60) as tally:
            engine = (await tally._opened()).engine
            request = admin_pb2.CreateTopicRequest(name="t", queue_count=1)
            await engine.cluster.call(ADMIN + "CreateTopic", request, admin_pb2.CreateTopicReply, 30.0)
            await tally.publish("t", "before")
            # Only one file of the certificate and key pair is renewed so far, so a new connection uses the old pair.
            kept = files["client-key"].read_bytes()
            files["client-key"].write_bytes(b"half a key")
            protocol_of(engine.cluster.channels.of(node.client_address)).connection._transport.abort()
            await tally.publish("t", "meanwhile")
            files["client-key"].write_bytes(kept)
            await asyncio.to_thread(node.stop)
            renew(files, Authority(tmp_path / "second"))
            node.start()
            await asyncio.to_thread(node.wait_ready)
            assert (await tally.publish("t", "after")).offset == 2


def test_certificates_renewed_while_a_client_begins_are_used(
    tmp_path: Path, files: dict[str, Path], monkeypatch: pytest.MonkeyPatch
) -> None:
    renew(files, Authority(tmp_path / "first"))
    made: list[ssl.SSLContext] = []

    def make_and_renew(tls: Tls) -> ssl.SSLContext:
        made.append(ssl_context(tls))
        if len(made) == 1:
            renew(files, Authority(tmp_path / "second"))
        return made[-1]

    monkeypatch.setattr(_tls, "ssl_context", make_and_renew)
    credentials = Credentials(Tls(files["ca"], files["client"], files["client-key"]))
    assert [credentials.context() for _ in range(2)] == [made[1]] * 2


def test_a_client_that_starts_between_the_new_key_and_its_certificate_waits_for_both(tmp_path, files, monkeypatch):
    authority = Authority(tmp_path / "first")
    renew(files, authority)
    renewed = authority.issue("a renewed client")
    shutil.copy(renewed.key, files["client-key"])
    tls = Tls(files["ca"], files["client"], files["client-key"])
    monkeypatch.setattr(_tls, "RENEWAL_S", 0.05)
    with pytest.raises(ConfigurationError, match="mismatch"):
        Credentials(tls)

    def load_then_finish_renewal(tls):
        try:
            return ssl_context(tls)
        finally:
            shutil.copy(renewed.certificate, files["client"])

    monkeypatch.setattr(_tls, "RENEWAL_S", 60)
    monkeypatch.setattr(_tls, "ssl_context", load_then_finish_renewal)
    assert Credentials(tls).context().cert_store_stats()["x509_ca"] == 1


@pytest.fixture
def silent_port() -> Iterator[int]:
    """A port on 127.0.0.2 that neither accepts nor refuses connections, like a machine that is off."""
    with contextlib.ExitStack() as stack:
        listening = stack.enter_context(socket.socket())
        listening.bind(("127.0.0.2", 0))
        listening.listen(0)
        for _ in range(3):
            waiting = stack.enter_context(socket.socket())
            waiting.setblocking(False)
            waiting.connect_ex(listening.getsockname())
        yield listening.getsockname()[1]


@pytest.mark.needs_linux
async def test_a_machine_that_is_off_does_not_hide_the_others_of_its_name(
    cluster: Cluster, topic: str, silent_port: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A name may resolve to all nodes, and the resolver may always list the dead one first."""
    serve_name(monkeypatch, "nodes.example", lambda _family: ["127.0.0.2", "127.0.0.1"])
    with TcpProxy(cluster.nodes[0].client_address, port=silent_port):
        async with AsyncTally(f"tally://nodes.example:{silent_port}", timeout_s=30) as tally:
            assert (await tally.publish(topic, b"")).offset == 0
