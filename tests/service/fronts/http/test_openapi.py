"""The OpenAPI document describes what a real node does."""

import json
import subprocess
import urllib.request
from pathlib import Path

import pytest

from tallymq.service.fronts.http.api import ROUTES
from tests.service.fronts.http.client import Http
from tests.support.machine import SCRIPTS
from tests.support.nodes import Cluster

CONFIGURATION = """
seed = 1

[generation]
max-examples = 5
database = "none"
no-shrink = true
# HTTP requires a server to ignore unknown headers.
allow-extra-parameters = false

# A request that fits the schema can still name a receipt that was never issued, or a number out of range.
[checks.positive_data_acceptance]
enabled = false

# The node would connect to generated addresses.
[[operations]]
include-operation-id = "CreateMirror"
enabled = false

# The reply has the Content-Type of the message, which may have none.
[[operations]]
include-operation-id = "ReceiveBinary"
checks.content_type_conformance.enabled = false

[parameters]
wait_ms = 0
"path.topic" = "orders"
"path.name" = "scratch"
"path.consumer_group" = "billing"
"path.group" = "billing"
"body.messages[*].topic" = "orders"
"body.producer_group" = "shop"
"""


async def test_the_document_lists_every_route_with_the_comments_of_the_proto_file(http: Http) -> None:
    document = await http.ok("GET /openapi.json")
    operations = [each for path in document["paths"].values() for each in path.values()]
    assert sorted(each["operationId"] for each in operations) == sorted({route.name for route in ROUTES})
    assert len(operations) == len(ROUTES)
    order = document["components"]["schemas"]["TopicSettings"]["properties"]["order"]
    assert (order["enum"], order["description"][:18]) == (["key", "none"], "The order in which")


@pytest.mark.soak
def test_schemathesis_finds_no_difference_between_the_document_and_a_node(tmp_path: Path) -> None:
    import schemathesis  # Only here, because the import takes a second.

    (tmp_path / "schemathesis.toml").write_text(CONFIGURATION, encoding="utf-8")
    with Cluster.create(tmp_path, 1) as cluster:
        cluster.start()
        cluster.create_topic("orders")
        (node,) = cluster.nodes
        url = f"http://127.0.0.1:{node.metrics_port}"
        schemathesis.openapi.from_url(f"{url}/openapi.json").validate()
        command = [SCRIPTS / "schemathesis", "run", f"{url}/openapi.json", "--phases", "examples,coverage,fuzzing"]
        ran = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=600, check=False)
        assert ran.returncode == 0, ran.stdout + ran.stderr
        with urllib.request.urlopen(f"{url}/metrics") as reply:
            page = reply.read().decode()
        for name in ("SendMessage", "Send", "PrepareMessage", "Prepare", "Receive", "Checks", "Browse", "PutGroup"):
            assert f'tallymq_calls_total{{outcome="OK",rpc="{name}"}}' in page
        events = [json.loads(line) for line in node.log.read_text(encoding="utf-8").splitlines() if line[0] == "{"]
        assert [each for each in events if each["level"] == "error"] == []
