"""What a real node prints at startup, including while it waits for its peers."""

import re
import shlex
import subprocess
import sys
from pathlib import Path

import pytest

from tallymq.service.config.loading import load
from tallymq.service.server.announcements import ready_line
from tallymq.service.server.node import Node as ServiceNode
from tests.support.certificates import Authority
from tests.support.nodes import Cluster, Node
from tests.support.service.program import ENVIRONMENT, program
from tests.support.service.running import SECONDS
from tests.support.waiting import wait_for


def said(node: Node) -> list[str]:
    """Return the complete lines of the node's standard output so far."""
    text = node.log.read_text(encoding="utf-8")
    return [line for line in text[: text.rfind("\n") + 1].splitlines() if line.startswith("TallyMQ ")]


@pytest.mark.soak
def test_a_node_prints_the_peers_it_waits_for_and_then_the_next_command(tmp_path: Path) -> None:
    with Cluster.create(tmp_path, settings={"shards": 2}) as cluster:
        first, second, third = cluster.nodes
        first.start()
        (waiting,) = wait_for("a line that says why it is not ready", lambda: said(first))
        assert re.search(r"waits: no leader yet for shards 0, 1\. It is not connected to ", waiting)
        assert f"node-2 ({second.peer_address}), node-3 ({third.peer_address}): start the nodes that are not" in waiting
        assert "Type next" not in waiting
        second.start()
        _, ready = wait_for("a second line", lambda: said(first) if len(said(first)) > 1 else None)
        assert f"is ready on {first.client_address}. Type next: tallymq --server {first.client_address}" in ready


@pytest.mark.long
def test_the_printed_command_works_with_tls_on_every_address(tmp_path: Path) -> None:
    files = Authority(tmp_path / "certs").issue("node-1")
    settings = [
        f"server_certificate={files.certificate}", f"server_key={files.key}",
        f"client_ca={files.ca}", "client_certificate_required=true",
    ]  # fmt: skip
    options = [word for setting in settings for word in ("--set", setting)]
    with program(tmp_path, "--listen", "0.0.0.0:0", *options) as running:
        typed = running.line.partition("Type next: ")[2]
        name, *words = shlex.split(typed)
        for option, file in (("--tls-ca", files.ca), ("--tls-cert", files.certificate), ("--tls-key", files.key)):
            assert words[words.index(option) + 1] == "FILE"
            words[words.index(option) + 1] = str(file)
        ran = subprocess.run(
            (str(Path(sys.executable).with_name(name)), *words), capture_output=True, text=True, env=ENVIRONMENT,
            timeout=SECONDS, stdin=subprocess.DEVNULL, check=False,
        )  # fmt: skip
        assert (ran.returncode, ran.stderr) == (0, "")
        assert "hello" in ran.stdout


@pytest.mark.parametrize(
    ("given", "command"),
    [
        ({}, "tallymq topic create hello"),
        ({"listen": "127.0.0.1:8070"}, "tallymq --server 127.0.0.1:8070 topic create hello"),
        ({"listen": "0.0.0.0:7070"}, "tallymq --server localhost:7070 topic create hello"),
        ({"listen": "[::]:8070"}, "tallymq --server localhost:8070 topic create hello"),
        (
            {"listen": "0.0.0.0:7070", "advertise": "mq.example.org:443"},
            "tallymq --server mq.example.org:443 topic create hello",
        ),
        (
            {"listen": "0.0.0.0:7070", "members": "node-1=10.0.0.1:7071/10.0.0.1:7070"},
            "tallymq --server 10.0.0.1:7070 topic create hello",
        ),
        (
            {"server_certificate": __file__, "server_key": __file__, "client_ca": __file__},
            "tallymq --tls-ca FILE topic create hello",
        ),
    ],
)
async def test_the_printed_address_can_be_used_as_is(given: dict[str, str], command: str) -> None:
    node = ServiceNode(load(None, {}, {"insecure": "true", **given}))
    assert ready_line(node).endswith(f". Type next: {command}")
