"""The HTTP API of real processes: the manual's commands, a supervisor, and a gateway of three nodes."""

import json
import re
import ssl
import subprocess
import urllib.error
import urllib.request
from pathlib import Path
from typing import Any

import pytest

from tests.service.fronts.http.client import client_tls, tls_options
from tests.support.certificates import Authority
from tests.support.gateways import running_gateways
from tests.support.machine import SECONDS, machine
from tests.support.nodes import Cluster
from tests.support.ports import free_port_before
from tests.support.waiting import wait_for

pytestmark = pytest.mark.long

GUIDE = Path(__file__).resolve().parents[4] / "docs" / "guides" / "http.md"


def call(method: str, url: str, body: bytes | None = None, tls: ssl.SSLContext | None = None, **headers: str) -> Any:
    """Return the JSON of a reply or of a problem."""
    try:
        with urllib.request.urlopen(
            urllib.request.Request(url, body, headers, method=method), timeout=SECONDS, context=tls
        ) as reply:
            return json.load(reply) if reply.status == 200 else None
    except urllib.error.HTTPError as error:
        return json.load(error)


@pytest.mark.needs_curl
@pytest.mark.soak
def test_the_commands_of_the_guide_work_through_a_gateway_and_any_node(tmp_path: Path) -> None:
    script = "".join(re.findall(r"```sh\n(.*?)```", GUIDE.read_text(encoding="utf-8"), re.DOTALL))
    with Cluster.create(tmp_path, 3) as cluster:
        cluster.start()
        with running_gateways(cluster) as (gateway,):
            # With --fail-with-body, any error of the API ends the script.
            strict = 'set -euo pipefail\ncurl() { command curl --fail-with-body "$@"; }\n'
            script = strict + script.replace("localhost:7072", f"localhost:{gateway.metrics_port}")
            ran = subprocess.run(["bash"], input=script, cwd=tmp_path, capture_output=True, text=True, timeout=120)
            assert ran.returncode == 0, ran.stdout + ran.stderr
            assert "com.example.paid" in ran.stdout
        urls = [f"http://127.0.0.1:{node.metrics_port}/v1" for node in cluster.nodes]
        sent = [call("POST", f"{url}/topics/sales/messages", b"a", **{"Idempotency-Key": "once"}) for url in urls]
        assert [each["duplicate"] for each in sent] == [False, True, True]
        assert [call("GET", f"{url}/nodes/node-2")["report"]["shards"] for url in urls] == [4, 4, 4]


def test_a_supervisor_serves_the_api_of_its_nodes_under_their_rules(tmp_path: Path) -> None:
    port = free_port_before(1, 2, 3, 100, 101, 103, 200, 201, 203)
    authority = Authority(tmp_path / "clients")
    settings = tls_options(authority, requires_certificate=True) | {"operators": "alice"}
    alice, bob = client_tls(authority, "alice"), client_tls(authority, "bob")
    with machine(tmp_path, port, 3, *(f"--set={key}={value}" for key, value in settings.items())) as supervisor:
        url = f"https://localhost:{supervisor.metrics_port}/v1"
        assert f"https://127.0.0.1:{supervisor.metrics_port}/v1/" in supervisor.process.stdout.readline()
        assert "tallymq_process_running" in supervisor.page("/metrics")
        assert "TLS_REQUIRED" in supervisor.page("/v1/topics")
        assert call("GET", f"{url}/topics", tls=client_tls(authority))["name"] == "CERTIFICATE_REQUIRED"
        assert call("GET", f"http://127.0.0.1:{port + 3}/v1/topics")["name"] == "TLS_REQUIRED", "a node's own port"
        remove = f"{url}/nodes/node-3?dry_run"
        assert call("DELETE", remove, tls=bob, **{"X-Tallymq-Supervisor": " alice"})["name"] == "NOT_AN_OPERATOR"
        wait_for("a plan", lambda: "steps" in call("DELETE", remove, tls=alice), SECONDS)

        call("PUT", f"{url}/topics/eu%2Forders", tls=bob)
        with urllib.request.urlopen(url.replace("/v1", "/console/topics"), timeout=SECONDS, context=bob) as page:
            assert page.headers["Set-Cookie"].startswith("__Host-")
            assert b">eu/orders<" in page.read()
        supervisor.nodes["node-2"].kill()
        wait_for("a restart", lambda: 'starts_total{node="node-2"} 2.0' in supervisor.page("/metrics"), SECONDS)
        sent = [call("POST", f"{url}/topics/eu/orders/messages?key=a%2Bb", b"\xff", bob) for _ in range(3)]
        receive = f"{url}/topics/eu%2Forders/groups/billing/receive?max_messages=9&wait_ms=30000"
        found = call("POST", receive, tls=bob)["messages"]
        assert [[each["id"]] for each in found] == [each["message_ids"] for each in sent]
        assert (found[0]["key"], found[0]["body_base64"], found[0]["headers"]) == ("a+b", "/w==", {})
        supervisor.look()
