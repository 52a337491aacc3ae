"""Changed certificates are used for new connections without a restart, and unusable ones are not."""

import asyncio
import shutil
import ssl
from urllib.parse import urlsplit

import grpc
import pytest
from cryptography import x509
from structlog.testing import capture_logs

from tallymq import AsyncTally, Tls
from tallymq.raftlog.settings import TlsFiles
from tallymq.raftlog.transport.tls import accepting_context, dialling_context
from tallymq.service.auth import reloading
from tallymq.service.auth.authority import fingerprint_of
from tallymq.service.auth.reloading import FileGroup, Reloader
from tallymq.service.config.loading import load
from tests.raftlog.node import linked as peers
from tests.service.gateway.linked import as_peer, as_server, linked
from tests.support.certificates import Authority
from tests.support.service.metrics import holding, shown
from tests.support.service.running import running
from tests.support.service.tls import route
from tests.support.waiting import until

pytestmark = pytest.mark.long


@pytest.fixture
def quick(monkeypatch):
    monkeypatch.setattr(reloading, "POLL_S", 0.01)


def serial_of(files):
    return x509.load_pem_x509_certificate(files.certificate.read_bytes()).serial_number


def install(new, files):
    shutil.copyfile(new.key, files.key)
    shutil.copyfile(new.certificate, files.certificate)


async def presented(port, client):
    """Return the serial number of the certificate that a new connection gets."""
    context = ssl.create_default_context(cafile=client.ca)
    context.load_cert_chain(client.certificate, client.key)
    context.set_alpn_protocols(["h2", "http/1.1"])
    _, writer = await asyncio.open_connection("127.0.0.1", port, ssl=context)
    serial = int(writer.get_extra_info("peercert")["serialNumber"], 16)
    writer.transport.abort()
    return serial


async def test_a_change_is_loaded_once_it_has_settled_or_on_request(tmp_path):
    file, used = tmp_path / "file", []
    file.write_text("first")
    group = FileGroup("test", [file])
    group.add(file.read_text, used.append)
    for text in ("first", "sec", "second"):
        file.write_text(text)
        await group.poll()
    assert used == []
    await group.poll()
    await group.poll(is_requested=True)
    assert used == ["second"]
    file.write_text("third")
    await group.poll(is_requested=True)
    assert used == ["second", "third"]


async def test_files_that_change_while_they_are_loaded_are_loaded_again(tmp_path):
    file, used = tmp_path / "file", []
    group = FileGroup("test", [file])
    group.add(file.read_text, used.append)
    group.add(lambda: file.write_text("newer"), lambda _written: None)
    file.write_text("new")
    await group.poll(is_requested=True)
    assert used == []
    await group.poll(is_requested=True)
    assert used == ["newer"]


SPOILERS = {
    "key values mismatch": lambda made, files: shutil.copyfile(made.issue("node-1", "new").key, files.key),
    "No such file": lambda _made, files: files.certificate.unlink(),
    "cannot use certificate": lambda _made, files: files.certificate.write_bytes(files.certificate.read_bytes()[:200]),
    "no certificate or crl": lambda _made, files: files.ca.write_bytes(b"\xff not PEM"),
    "expired at": lambda made, _files: made.issue("node-1", days=-1),
    "is valid only from": lambda made, _files: made.issue("node-1", age_days=-1),
    "belongs to node 'node-2'": lambda made, _files: made.issue("node-2", "node-1"),
    "is a gateway's": lambda made, _files: made.issue("node-1", is_gateway=True),
    "was not issued by": lambda made, _files: Authority(made.folder, "other").issue("node-1"),
}


@pytest.mark.parametrize("reason", SPOILERS)
async def test_unusable_peer_files_are_not_loaded_and_are_logged_once(authority, reason):
    files, used = authority.issue("node-1"), []
    trusted = files.ca.read_bytes()
    reloader = Reloader(load(None, {}, as_peer(files)))
    reloader.peer.add(lambda: serial_of(files), used.append)
    SPOILERS[reason](authority, files)
    with capture_logs() as logs:
        for _ in range(3):
            await reloader.peer.poll()
    assert [reason in each["reason"] for each in logs] == [True], logs
    assert (used, reloader.peer.is_rejected) == ([], True)
    files.ca.write_bytes(trusted)
    authority.issue("node-1")
    await reloader.peer.poll(is_requested=True)
    assert (used, reloader.peer.is_rejected) == ([serial_of(files)], False)


async def test_peers_connect_once_both_ends_use_the_same_ca(tmp_path, authority):
    both, other = peers.members("n1", "n2"), Authority(tmp_path / "other")
    nodes = [
        peers.Node(peers.settings_of(name, both, ca.issue(name))) for name, ca in (("n1", authority), ("n2", other))
    ]
    async with peers.running(*nodes):
        await until(lambda: nodes[1].links.handshakes_failed)
        new = Authority(tmp_path / "new")
        for node in nodes:
            files = new.issue(node.settings.node)
            node.links.use_tls(accepting_context(files), dialling_context(files))
        await until(lambda: nodes[0].links.connected)


@pytest.mark.usefixtures("quick")
async def test_both_client_ports_follow_a_key_and_then_its_certificate(tmp_path, authority):
    files, client, new = authority.issue("node-1"), authority.issue("ann"), authority.issue("node-1", "new", days=30)
    async with running(tmp_path, instant=True, **as_server(files, client_ca=authority.path)) as node:
        ports, old = (node.node.address.port, urlsplit(node.node.api_url).port), serial_of(files)
        (before_s,) = shown(node)["tallymq_certificate_expiry_timestamp_seconds"]
        shutil.copyfile(new.key, files.key)
        await until(lambda: "TallyMQCertificateReloadFailed" in holding(node))
        assert [await presented(port, client) for port in ports] == [old, old]
        shutil.copyfile(new.certificate, files.certificate)
        await until(lambda: not holding(node))
        assert [await presented(port, client) for port in ports * 2] == [serial_of(new)] * 4
        (after_s,) = shown(node)["tallymq_certificate_expiry_timestamp_seconds"]
        assert round((after_s - before_s) / 86_400) == 28
        authority.issue("node-1", days=-1)
        await until(lambda: holding(node))
        assert await presented(ports[0], client) == serial_of(new)


@pytest.mark.usefixtures("quick")
async def test_a_swapped_directory_link_replaces_the_certificate_and_the_client_ca(tmp_path):
    """Kubernetes mounts a secret like this."""
    old, new = Authority(tmp_path / "..1"), Authority(tmp_path / "..2")
    old.issue("node-1")
    new.issue("node-1", days=30)
    (tmp_path / "..data").symlink_to("..1")
    files = TlsFiles(*(tmp_path / name for name in ("node-1.pem", "node-1-key.pem", "ca.pem")))
    for link in (files.certificate, files.key, files.ca):
        link.symlink_to(f"..data/{link.name}")
    async with running(tmp_path, instant=True, **as_server(files, client_ca=files.ca)) as node:
        ann, before = old.issue("ann"), dict(node.node.reloader.expiry_ms)
        await route(node.node.address, ann)
        (tmp_path / "..draft").symlink_to("..2")
        (tmp_path / "..draft").replace(tmp_path / "..data")
        await until(lambda: node.node.reloader.expiry_ms != before)
        await route(node.node.address, new.issue("ann"))
        with pytest.raises(grpc.aio.AioRpcError):
            await route(node.node.address, TlsFiles(ann.certificate, ann.key, new.path))


@pytest.mark.usefixtures("quick")
async def test_tokens_and_signatures_follow_a_new_ca(tmp_path, authority):
    files = authority.issue("node-1")
    async with running(tmp_path, instant=True, peer_ca_key=str(authority.key_path), **as_peer(files)) as node:
        admin, new = node.node.parts.admin, Authority(authority.folder)
        new.issue("node-1")
        await until(lambda: admin.membership.identity.authority == fingerprint_of(new.certificate))
        await until(lambda: admin.joining.authority.certificate == new.certificate)
        assert node.node.renewal.signer.authority is admin.joining.authority


@pytest.mark.usefixtures("quick")
async def test_a_gateway_and_a_client_move_to_a_new_ca_with_their_node(tmp_path, authority):
    files, own, ann = authority.issue("node-1"), authority.issue("gateway-1", is_gateway=True), authority.issue("ann")
    for_node = as_peer(files) | as_server(files, client_ca=authority.path)
    for_gateway = as_peer(own) | as_server(own, client_ca=authority.path)
    async with (
        running(tmp_path, instant=True, **for_node) as node,
        linked(node.node.address, **for_gateway) as front,
        AsyncTally(f"tally://{front.gateway.address}", tls=Tls(ann.ca, ann.certificate, ann.key)) as tally,
    ):
        gateway, other = front.gateway, Authority(tmp_path / "other")
        reloaders = (node.node.reloader, gateway.reloader)
        before = [dict(each.expiry_ms) for each in reloaders]
        shutil.copyfile(other.path, authority.path)
        install(other.issue("node-1", days=30), files)
        install(other.issue("gateway-1", days=30, is_gateway=True), own)
        install(other.issue("ann"), ann)
        for reloader, old in zip(reloaders, before, strict=True):
            keys = ("server_certificate", "peer_certificate")
            await until(lambda: all(reloader.expiry_ms[key] != old[key] for key in keys))  # noqa: B023 - awaited here
        link, task = gateway._links._links["node-1"]
        task.cancel()
        await until(lambda: gateway._links._links.get("node-1", (link,))[0] is not link)
        await tally.admin.create_topic("transfers")
        assert await presented(int(gateway.address.rpartition(":")[2]), ann) == serial_of(own)
