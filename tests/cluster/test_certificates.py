"""Real processes: certificates are rotated under load, renewed by the cluster, and refused after a removal."""

import asyncio
import signal
import socket
import threading
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from itertools import count

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from tallymq import Tally
from tallymq.cli.authority import Authority
from tallymq.proto import messaging_pb2, messaging_pb2_grpc
from tallymq.raftlog.transport.connection import REVOKED
from tallymq.service.bootstrap.files import write
from tests.raftlog.node.linked import a_hello, client_context, told
from tests.support import certificates
from tests.support.gateways import running_gateways
from tests.support.nodes import CALL_S, Cluster, Node
from tests.support.operating import operating
from tests.support.ports import free_port_before
from tests.support.secure import Certificates, channel
from tests.support.waiting import wait_for

pytestmark = pytest.mark.long

SMALL = {"free_bytes_min": 0, "segment_bytes": 4 << 20}


def certificate_in(path):
    return x509.load_pem_x509_certificate(path.read_bytes())


def context_of(client):
    context = client.context()
    context.load_cert_chain(client.certificate, client.key)
    return context


def presented(port, client):
    """Return the certificate that a new connection gets."""
    context = context_of(client)
    context.set_alpn_protocols(["h2", "http/1.1"])
    with (
        socket.create_connection(("127.0.0.1", port), CALL_S) as plain,
        context.wrap_socket(plain, server_hostname="localhost") as connection,
    ):
        return x509.load_der_x509_certificate(connection.getpeercert(binary_form=True))


def wait_presented(ports, path, client):
    wait_for(f"{path.name} on {ports}", lambda: {presented(port, client) for port in ports} == {certificate_in(path)})


def call_on_new_connections(node, client):
    with channel(node.client_address, client, [("grpc.use_local_subchannel_pool", 1)]) as to:
        messaging_pb2_grpc.MessagingStub(to).Route(messaging_pb2.RouteRequest(), timeout=CALL_S)
    url = f"https://{node.host}:{node.metrics_port}/v1/topics/transfers"
    with urllib.request.urlopen(url, timeout=CALL_S, context=context_of(client)) as reply:
        assert b"transfers" in reply.read()


@pytest.mark.parametrize("rotations", [2, pytest.param(20, marks=pytest.mark.soak)])
@pytest.mark.soak
def test_rotations_under_load_fail_no_call(tmp_path, rotations):
    stop, calls = threading.Event(), [0, 0, 0]

    def repeat(place, call):
        for number in count():
            if stop.is_set():
                return
            call(number)
            calls[place] += 1

    with Cluster.create(tmp_path, 3, SMALL, operator="admin") as cluster:
        cluster.start()
        cluster.create_topic("transfers")
        authority, admin = Authority.open(tmp_path / "certs"), cluster.nodes[0].certificates
        probe = Certificates(tmp_path / "certs", authority.issue("probe", (), 30)[0])
        with (
            running_gateways(cluster) as (gateway,),
            Tally(cluster.url, tls=admin.tls) as direct,
            Tally(f"tally://{gateway.client_address}", tls=admin.tls) as relayed,
            ThreadPoolExecutor() as pool,
        ):
            servers = [*cluster.nodes, gateway]
            work = [
                lambda number: direct.publish("transfers", str(number)),
                lambda number: relayed.publish("transfers", str(number)),
                lambda number: call_on_new_connections(servers[number % len(servers)], probe),
            ]
            loads = [pool.submit(repeat, *each) for each in enumerate(work)]
            try:
                for rotation in range(rotations):
                    before = list(calls)
                    authority.issue("admin", (), 30)
                    paths = [authority.issue(each.name, (), 30, is_gateway=each is gateway)[1] for each in servers]
                    for server in servers if rotation % 10 else ():
                        server.process.send_signal(signal.SIGHUP)
                    for server, path in zip(servers, paths, strict=True):
                        peer_port = [] if server is gateway else [server.peer_port]
                        wait_presented([server.client_port, server.metrics_port, *peer_port], path, probe)
                    wait_for(
                        "calls",
                        lambda: all(map(int.__gt__, calls, before, strict=False)) or any(at.done() for at in loads),  # noqa: B023 - awaited here
                    )
            finally:
                stop.set()
            for each in loads:
                each.result()
            for server in servers:
                assert "ended: " not in server.log.read_text(), "no peer connection was lost"
                assert "lost the link" not in server.log.read_text()


def test_the_supervisor_passes_sighup_on_and_reloads_its_http_port(tmp_path):
    authority, port = certificates.Authority(tmp_path / "certs"), free_port_before(1, 2, 3, 100, 101, 103)
    files, client = authority.issue("server"), Certificates(authority.folder, "server")
    supervisor = Node("supervisor", tmp_path, port, port + 1, port + 2, certificates=client)
    settings = SMALL | {"server_certificate": files.certificate, "server_key": files.key, "processes": 2}
    settings |= {"data": tmp_path / "data", "listen": supervisor.client_address}
    settings |= {"listen_peers": supervisor.peer_address, "listen_metrics": f"127.0.0.1:{port + 2}"}
    supervisor.arguments = [f"--set={key}={value}" for key, value in settings.items()]
    with Cluster([supervisor]):
        supervisor.start()
        wait_for("the nodes", lambda: "nodes are ready" in supervisor.log.read_text())
        authority.issue("server")
        supervisor.process.send_signal(signal.SIGHUP)
        wait_presented([port, port + 100, port + 2], files.certificate, client)
        wait_for("three processes", lambda: supervisor.log.read_text().count("looking for changed certificates") == 3)
        assert "restarting" not in supervisor.log.read_text()
        assert supervisor.stop() == 0


def make_due(authority, path):
    """Replace a certificate by one for the same key that is most of the way through its lifetime."""
    old = certificate_in(path)
    builder = certificates.builder(old.subject, old.issuer, old.public_key(), days=20, age_days=80)
    for extension in old.extensions:
        builder = builder.add_extension(extension.value, extension.critical)
    due = builder.sign(authority.key, old.signature_hash_algorithm)
    write(path, due.public_bytes(Encoding.PEM), 0o644)
    return due


@pytest.mark.soak
def test_a_peer_renews_a_certificate_which_is_refused_once_the_name_has_a_new_node(tmp_path):
    with operating(tmp_path, signs=["node-1"]) as operated:
        cluster, folder = operated.cluster, tmp_path / "certs"
        first, third, old = cluster.node("node-1"), cluster.node("node-3"), Certificates(folder, "node-3")
        assert "Only node-1 can sign" in operated.tallymq("cluster", "health").stdout
        third.stop()
        due = make_due(Authority.open(folder), old.certificate)
        third.start()
        wait_for("the renewal", lambda: certificate_in(old.certificate) != due)
        assert certificate_in(old.certificate).not_valid_after_utc > due.not_valid_after_utc
        wait_presented([third.peer_port], old.certificate, old)

        operated.remove("node-3")
        operation, joining = operated.begin("add", "node-3")
        successor = operated.machine("node-3", joining)
        cluster.nodes.append(successor)
        successor.start()
        operated.wait(operation)
        successor.stop()
        # Without a directory ID, only the certificate tells this hello from the successor's.
        hello = a_hello(node="node-3", to_node="node-1", shard_count=4)
        assert asyncio.run(told(first.peer_port, client_context(old, old.ca), hello)) == b""
        wait_for("the reason", lambda: REVOKED in first.log.read_text())
        successor.start()
        operated.wait_voters("node-1", "node-2", "node-3")
        successor.wait_ready()
