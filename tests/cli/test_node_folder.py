"""`tallymq node add --host` writes a folder with the settings of the peers, or changes nothing."""

import json
import stat

import pytest

from tallymq.proto import admin_pb2 as admin
from tallymq.service.config.addresses import reached_at
from tallymq.service.config.loading import load
from tests.support.certificates import Authority

pytestmark = pytest.mark.sample(1, rest="long")

PEER = {
    "cluster": "bank",
    "data": "/var/lib/tallymq",
    "listen": "0.0.0.0:8000",
    "listen_peers": "0.0.0.0:8001",
    "listen_http": "0.0.0.0:8002",
    "listen_mqtt": "0.0.0.0:8883",
    "listen_metrics": "10.9.0.1:9000",
    "http_hosts": ["mq"],
    "free_bytes_min": 0,
    "validate_records": False,
    "secrets_key": "/etc/tallymq/secrets",
    **dict.fromkeys(("peer_certificate", "server_certificate"), "/etc/tallymq/certificates/node-1.pem"),
    **dict.fromkeys(("peer_key", "server_key"), "/etc/tallymq/certificates/node-1-key.pem"),
    "peer_ca": "/etc/tallymq/certificates/ca.pem",
}
ADD = ("node", "add", "node-4", "--yes", "--no-wait")
STATUS = admin.NodeStatus(node="node-1", client_address="mq1:8000", peer_address="mq1:8001")


def report(server, settings):
    setup = admin.NodeSetup(settings=json.dumps(settings), public_listeners=["listen"]) if settings else None
    own = admin.NodeReport(admits=True, setup=setup)
    server.will("GetNode", admin.GetNodeReply(cluster="bank", node=STATUS, report=own))


@pytest.fixture(autouse=True)
def authority(server, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    made = Authority(tmp_path)
    report(server, PEER)
    server.will("ListNodes", admin.ListNodesReply(cluster="bank", nodes=[STATUS]))
    server.will("ListShards", admin.ListShardsReply(cluster="bank"))
    server.will("GetAuthority", admin.GetAuthorityReply(authority=made.path.read_text()))
    server.will("AddNode", admin.AddNodeReply(operation=admin.Operation(operation=7), token="the-token"))
    return made


@pytest.mark.parametrize(("host", "port"), [("mq4", 8000), ("mq4:7070", 7070)])
def test_the_folder_has_the_settings_of_a_peer_and_no_key(tallymq, tmp_path, host, port):
    added = tallymq(*ADD, "--host", host)
    assert added.code == 0
    settings = load(tmp_path / "node-4/node.toml", {}, {}, is_joining=True)
    assert (settings.node, settings.cluster, settings.joins, settings.peer_ca_key) == ("node-4", "bank", True, None)
    assert (settings.free_bytes_min, settings.validate_records, settings.http_hosts) == (0, False, ("mq",))
    assert reached_at(settings) == (f"mq4:{port}", f"mq4:{port + 1}")
    assert (str(settings.listen_http), str(settings.value("listen_mqtt"))) == (f"0.0.0.0:{port + 2}", "0.0.0.0:8883")
    assert str(settings.server_key) == "/etc/tallymq/certificates/node-4-key.pem"
    (token,) = (tmp_path / "node-4/certificates").iterdir()
    assert (token.read_text(), stat.S_IMODE(token.stat().st_mode)) == ("the-token\n", 0o600)
    assert f"node-4 will be at mq4:{port}" in added.err
    assert "the-token" not in added.out + added.err
    assert "`secrets_key` at /etc/tallymq/secrets" in added.err
    assert "needs `listen_metrics`, set it" in added.err, "the peer keeps it on another interface"


def test_the_key_of_the_ca_goes_into_the_folder_on_request(tallymq, tmp_path, authority):
    out = tmp_path / "elsewhere"
    paths = ("--ca-key", str(authority.key_path), "--out", str(out), "--config-dir", str(out))
    assert tallymq(*ADD, "--host", "mq4", *paths, "-o", "json").data["folder"] == str(out)
    key = load(out / "node.toml", {}, {}, is_joining=True).peer_ca_key
    assert (key.read_bytes(), stat.S_IMODE(key.stat().st_mode)) == (authority.key_path.read_bytes(), 0o600)
    assert f"CONFIG={out}/node.toml" in (out / "systemd.conf").read_text()


def test_the_printed_command_has_the_fronts_and_the_data_directory_of_a_peer(tallymq):
    added = tallymq(*ADD)
    assert added.out.splitlines()[0].endswith(
        ":7071 --listen-http ADDRESS:8002 --listen-mqtt ADDRESS:8883 --set http_hosts=mq --data /var/lib/tallymq"
    )
    assert tallymq(*ADD, "-o", "json").data["join_command"].endswith("--set http_hosts=mq")
    assert "With --host" in added.err


@pytest.mark.parametrize(
    ("arguments", "peer", "code", "error"),
    [
        ("--host mq4 --dry-run", PEER, 0, ""),
        ("--ca-key ca.pem", PEER, 2, "need --host"),
        ("--host mq4/east", PEER, 2, "--zone"),
        ("--host localhost", PEER, 2, "cannot connect"),
        ("--host MQ1:9000", PEER, 4, "replace node-1 node-1"),
        ("--host mq4 --ca-key other-key.pem", PEER, 4, "not the key of this cluster's CA"),
        ("--host mq4 --ca-key missing", PEER, 1, "No such file"),
        ("--host mq4 --out ca.pem", PEER, 4, "exists"),
        ("--host mq4 --out ca.pem/below", PEER, 1, "cannot be written"),
        ("--host mq4", None, 4, "Leave out --host"),
        ("--host mq4", PEER | {"listen_peers": "127.0.0.1:7071"}, 4, "loopback"),
    ],
)
def test_a_dry_run_or_a_mistake_changes_nothing(tallymq, server, tmp_path, authority, arguments, peer, code, error):
    report(server, peer)
    authority.issue("other")
    before = set(tmp_path.iterdir())
    ran = tallymq(*ADD, *arguments.split())
    assert (ran.code, set(tmp_path.iterdir())) == (code, before)
    assert error in ran.err
    assert all(request.dry_run for request in server.asked["AddNode"])
