"""`tallymqd --gateway`: its settings, `--check`, and the process next to a plain node."""

import socket

import psutil
import pytest

from tallymq import Tally
from tallymq.service.__main__ import main
from tallymq.service.config.settings import Address
from tests.service.gateway.linked import as_peer
from tests.support.command_line import read_settings
from tests.support.nodes import Cluster, Node
from tests.support.waiting import wait_for


@pytest.fixture(autouse=True)
def unchanged_logging(monkeypatch):
    monkeypatch.setattr("tallymq.service.observability.logs.set_up", lambda _: None)


def sets(options):
    return [part for key, value in options.items() for part in ("--set", f"{key}={value}")]


def test_its_defaults_fit_next_to_a_node_whose_settings_it_ignores(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(socket, "gethostname", lambda: "web_" + "1" * 70 + ".example.com")
    (tmp_path / "tallymq-data").mkdir()
    (tmp_path / "tallymq-data" / "node.toml").write_text("shards = 9")
    settings = read_settings(["--gateway"])
    assert (settings.listen.port, settings.listen_metrics.port) == (7080, 7082)
    assert settings.upstream == (Address("127.0.0.1", 7070),)
    assert settings.node == f"gateway-{'1' * 47}-7080"


@pytest.mark.parametrize(
    "text", ["a:7070,[::1]:9", " a:7070 , [::1]:9, ", "tally://a,[::1]:9", '["a:7070", "[::1]:9"]']
)
def test_servers_may_be_written_in_several_ways(text):
    assert read_settings(["--gateway", "--server", text]).upstream == (Address("a", 7070), Address("::1", 9))


@pytest.mark.parametrize(
    ("arguments", "error"),
    [
        ("--gateway --data here", "data is a setting of nodes"),
        ("--gateway --processes 3", "processes is a setting of nodes"),
        ("--gateway --set operators=ann", "operators is a setting of nodes"),
        ("--gateway --join a:1 --token t", "a gateway does not join"),
        ("--gateway --server a", "option --server: upstream is 'a', allowed: HOST:PORT,..."),
        ("--gateway --server ,", "allowed: HOST:PORT,..."),
        ("--gateway --listen 192.0.2.1:7080", "beyond loopback, without TLS"),
        (f"--gateway --tls-cert {__file__}", "upstream_certificate and upstream_key must be given together"),
        (f"--gateway --tls-ca {__file__}", "cannot use --tls-ca"),
        ("--server a:1", "add --gateway"),
    ],
)
def test_a_setting_that_does_not_fit_is_named(arguments, error, capsys):
    assert main([*arguments.split(), "--check"]) == 2
    assert error in capsys.readouterr().err


def test_check_looks_at_the_certificate(authority, capsys):
    assert main(["--gateway", "--check", *sets(as_peer(authority.issue("ann")))]) == 2
    assert "is not a gateway's: make one with `tallymq certs --gateway NAME`" in capsys.readouterr().err
    assert main(["--gateway", "--check", *sets(as_peer(authority.issue("old", days=-1, is_gateway=True)))]) == 0
    printed = capsys.readouterr()
    assert "expired at" in printed.err
    assert "on 127.0.0.1:7080, for the cluster at 127.0.0.1:7070" in printed.out


@pytest.mark.long
def test_it_serves_a_plain_node_without_files_or_a_storage_engine(tmp_path, monkeypatch):
    gateway, empty = Node("gateway", tmp_path), tmp_path / "empty"
    empty.mkdir()
    monkeypatch.chdir(empty)
    with Cluster.create(tmp_path, 1, {"free_bytes_min": 0, "ballast_bytes": 0}) as cluster, Cluster([gateway]):
        gateway.arguments = ["--gateway", "--server", cluster.addresses, "--listen", gateway.client_address]
        gateway.arguments += ["--listen-metrics", f"127.0.0.1:{gateway.metrics_port}"]
        gateway.environment = {"PYTHONPROFILEIMPORTTIME": "1"}
        gateway.start()
        cluster.start()
        wait_for("the ready line", lambda: f"is ready on {gateway.client_address}" in gateway.tail())
        Cluster([gateway]).create_topic("hello")
        with Tally(f"tally://{gateway.client_address}") as tally:
            assert tally.publish("hello", "hi").id
        assert gateway.gauge("tallymq_gateway_ready") == 1
        assert {each.path for each in psutil.Process(gateway.process.pid).open_files()} <= {str(gateway.log)}
        assert gateway.stop() == 0
    imported = {line.rpartition("|")[2].strip() for line in gateway.log.read_text().splitlines()}
    assert imported & {"grpc", "rocksdict", "pysyncobj"} == {"grpc"}
    assert list(empty.iterdir()) == []
