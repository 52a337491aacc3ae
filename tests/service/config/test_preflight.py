"""`tallymqd --check`, and exit code 2 for every wrong setting."""

import os
import socket
from contextlib import closing
from pathlib import Path

import pytest

from tallymq.raftlog.storage.data_directory import DataDirectory
from tallymq.service.__main__ import main
from tallymq.service.auth.tokens import Token
from tallymq.service.config.loading import load
from tallymq.service.server.node_program import run
from tests.support.certificates import Authority

pytestmark = pytest.mark.sample(1, rest="long")

TOKEN = Token("node-4", bytes(32), b"", is_tls=False).text
SERVER = "--set server_certificate=certs/node-1.pem --set server_key="
PEER = "--set peer_certificate=certs/node-1.pem --set peer_key=certs/node-1-key.pem --set peer_ca=certs/ca.pem"
SEVEN = ",".join(f"node-{number}=127.0.0.1:{number}/127.0.0.1:1{number}" for number in range(1, 8))


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("tallymq.service.observability.logs.set_up", lambda _: None)
    for name in [name for name in os.environ if name.startswith("TALLYMQ_")]:
        monkeypatch.delenv(name)
    authority = Authority(tmp_path / "certs")
    for node, days in (("node-1", 2), ("node-2", -1)):
        files = authority.issue(node, days=days)
        files.key.rename(f"certs/{node}-key.pem")
        files.certificate.rename(f"certs/{node}.pem")
    files.ca.rename("certs/ca.pem")
    Path("junk").write_text("junk")
    used = DataDirectory(
        tmp_path / "used", node="node-1", cluster="tallymq", shard_count=4, bootstrap_members=["node-1"]
    )
    with closing(used):
        used.mark_set_up()
        yield


def files_here():
    return {path: path.stat().st_mtime_ns for path in Path().rglob("*")}


@pytest.mark.parametrize(
    "arguments", ["", "--data used", "--processes 3", f"{SERVER}certs/node-1-key.pem {PEER}", "--join {} --token {}"]
)
def test_check_passes_without_writing_binding_or_connecting(arguments, capsys):
    before = files_here()
    with socket.create_server(("127.0.0.1", 0)) as taken:
        address = f"127.0.0.1:{taken.getsockname()[1]}"
        assert main(["--check", "--listen", address, *arguments.format(address, TOKEN).split()]) == 0
        taken.setblocking(False)
        with pytest.raises(BlockingIOError):
            taken.accept()
    said = capsys.readouterr()
    assert (said.out.partition(":")[0], said.err) == ("The settings are valid", "")
    assert files_here() == before


@pytest.mark.parametrize(
    ("arguments", "cause"),
    [
        ("--config certs", "cannot read certs: Is a directory"),
        (f"{SERVER}missing", "server_key: there is no file missing"),
        (f"{SERVER}certs", "server_key: certs is not a file"),
        (f"{SERVER}junk", "server_key holds no PEM private key"),
        (f"{SERVER}junk --processes 3", "server_key holds no PEM private key"),
        (f"{SERVER}certs/node-2-key.pem", "the key does not belong to the certificate"),
        (f"{SERVER}certs/node-1-key.pem --set client_ca=junk", "client_ca junk: it holds no PEM certificate"),
        (f"{PEER} --node node-2", "belongs to node 'node-1', but this node is 'node-2'"),
        (f"{PEER} --set peer_ca_key=certs/node-1-key.pem", "is not the key of a certificate in peer_ca"),
        ("--data junk/data", "junk is not a directory"),
        ("--data certs", "contains unrelated files"),
        ("--data used --set shards=8", "was made with shards = 4"),
        ("--data used --processes 3", "holds a single node"),
        ("--set joins=true", "needs the address of a member"),
        (f"--set members={SEVEN}", "7 bootstrap members are listed"),
        (f"--join 127.0.0.1:1 --token {TOKEN} --tls-ca missing", "--tls-ca: there is no file missing"),
        (f"--join 127.0.0.1:1 --token {TOKEN} --tls-ca junk", "cannot use --tls-ca junk"),
        (f"--join 127.0.0.1:1 --token {TOKEN} --set advertise=0.0.0.0:1", "advertise is 0.0.0.0:1"),
    ],
    ids=lambda text: text[-30:],
)
def test_a_wrong_setting_exits_2_from_a_check_and_from_a_start(arguments, cause, capsys):
    before = files_here()
    for check in (["--check"], []):
        assert main([*check, *arguments.split()]) == 2
        assert cause in capsys.readouterr().err
    assert files_here() == before


def test_check_reports_damaged_data_as_a_failure(capsys):
    Path("used/node.json").write_text("{")
    assert main(["--check", "--data", "used"]) == 1
    assert "node.json cannot be read" in capsys.readouterr().err


def test_check_warns_of_what_starts_but_will_not_work(capsys):
    expired = "--set server_certificate=certs/node-2.pem --set server_key=certs/node-2-key.pem"
    assert main(["--check", "--listen", "0.0.0.0:7070", *expired.split()]) == 0
    warnings = capsys.readouterr().err
    assert "set `advertise`" in warnings
    assert "has expired" in warnings


@pytest.mark.parametrize("key", ["listen", "listen_peers", "listen_metrics"])
async def test_an_address_that_cannot_be_listened_on_exits_2(key, capsys):
    # The empty label makes it fail without a DNS query.
    options = {"listen": "127.0.0.1:0", "listen_metrics": "127.0.0.1:0", "listen_peers": "127.0.0.1:0", key: "a..b:1"}
    options |= {"insecure": "true", "members": "node-1=127.0.0.1:1/127.0.0.1:2,node-2=127.0.0.1:3/127.0.0.1:4"}
    before = files_here()
    assert await run(load(None, {}, options)) == 2
    assert "cannot listen on a..b:1: the host name does not resolve" in capsys.readouterr().err
    assert files_here() == before
    assert main(["--check", *(f"--set={name}={value}" for name, value in options.items())]) == 2


def test_check_ignores_the_peer_address_of_a_node_that_does_not_listen_there():
    alone = ["--insecure", "--set", "members=node-1=127.0.0.1:1/127.0.0.1:2", "--listen-peers", "a..b:1"]
    assert main(["--check", *alone]) == 0
