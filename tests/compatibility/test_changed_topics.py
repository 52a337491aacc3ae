"""The released SDK, and the current one through a gateway, keep working on topics that grow or have priorities."""

import json
import subprocess
import sys
from collections import defaultdict
from contextlib import ExitStack
from pathlib import Path

import pytest

from tallymq import Tally
from tests.compatibility.releases import code_of, python_environment
from tests.support.gateways import running_gateways
from tests.support.nodes import Cluster
from tests.support.releases import LATEST_RELEASE

pytestmark = [pytest.mark.long, pytest.mark.needs_release]
SMALL = {"free_bytes_min": 0, "ballast_bytes": 0, "segment_bytes": 4 << 20}


def start_client(stack, code, url, group):
    command = [sys.executable, Path(__file__).with_name("topic_client.py"), url, group]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    client = stack.enter_context(subprocess.Popen(command, env=python_environment(code), **pipes))
    stack.callback(client.kill)
    return client


@pytest.mark.soak
def test_running_clients_follow_added_queues_and_priorities(tmp_path):
    released = code_of(LATEST_RELEASE)
    with Cluster.create(tmp_path, 3, SMALL, tls=False) as cluster, ExitStack() as stack:
        cluster.start()
        (gateway,) = stack.enter_context(running_gateways(cluster, 1))
        admin = stack.enter_context(Tally(cluster.url)).admin
        admin.create_topic("plain", queues=1)
        admin.create_topic("ledger", queues=1, order="key")
        admin.create_topic("jobs", priority=True)
        through_gateway = cluster.url.replace(cluster.addresses, gateway.client_address)
        clients = [start_client(stack, released, cluster.url, "old"), start_client(stack, {}, through_gateway, "new")]
        assert [client.stdout.readline() for client in clients] == ["started\n"] * 2
        for queues in (2, 4):
            admin.update_topic("plain", queues=queues)
            admin.update_topic("ledger", queues=queues)
        for client in clients:
            client.stdin.close()
        for name, client in zip(("the released SDK", "the current SDK"), clients, strict=True):
            report = json.loads(client.stdout.read())
            assert report["priorities"][:12].count(9) >= 10, name
            for topic, seen in report["seen"].items():
                steps = defaultdict(list)
                for key, step, _ in seen:
                    steps[key].append(step)
                for key, found in steps.items():
                    ordered = found if topic == "ledger" else sorted(found)
                    assert ordered == list(range(report["steps"])), f"{name} got {found} for {key} of {topic}"
                assert {queue for _, _, queue in seen} == {0, 1, 2, 3}, f"{name}, {topic}"
