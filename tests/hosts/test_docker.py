"""The image and compose.yaml under Docker, with the commands of their runbook."""

import json
import signal

import pytest

from tests.deployment.files import runbook
from tests.hosts.host import CURL, publish, receive, wait_until_serving
from tests.hosts.product import BASE_IMAGE
from tests.hosts.transfers import transfers

pytestmark = [pytest.mark.soak, pytest.mark.needs_qemu]

MEMORY_LIMIT_BYTES = 512 * 2**20
COMPOSE_CLIENT = """
from tallymq import Tally

tally = Tally("tally://localhost:7070,localhost:7170,localhost:7270", service="bank-a", database="sqlite:///a.db")
"""


@pytest.fixture(scope="module")
def loaded(host):
    host.run("systemctl start docker; docker load --input image.tar; docker version; docker compose version")
    return host


@pytest.fixture
def docker(loaded):
    """The guest, with the image, and without containers or volumes."""
    yield loaded
    loaded.run("for id in $(docker ps --all --quiet); do docker logs --tail 10 $id; docker rm --force $id; done")
    loaded.run("docker volume prune --force")


def run_node(docker, options=""):
    _build, run = runbook("kubernetes", "The image")
    docker.run(run.replace("docker run", f"docker run --detach --name node {options}"))
    wait_until_serving(docker)


def test_a_node_becomes_healthy_stops_cleanly_and_leaves_its_messages_to_the_next_container(docker):
    run_node(docker)
    publish(docker, "orders", "first-order")
    docker.wait_until("test $(docker inspect --format '{{.State.Health.Status}}' node) = healthy")
    assert docker.run("docker exec node id --user") == "10001"
    assert docker.run("docker stop -t 60 node >/dev/null; docker wait node") == "0"
    log = docker.run("docker logs node 2>&1; docker rm node")
    assert "advertise" not in log
    assert "state format" not in log
    run_node(docker)
    assert receive(docker, "orders") == "first-order"


def test_without_tls_or_insecure_the_image_refuses_to_start(docker):
    refused = docker.attempt("docker run tallymq")
    assert refused.returncode == 2
    assert "without TLS" in refused.stderr


def test_the_memory_alarm_follows_the_containers_limit(docker):
    run_node(docker, f"--memory {MEMORY_LIMIT_BYTES}")
    metric = docker.run(f"{CURL} localhost:7072/metrics | grep '^tallymq_memory_alarm_bytes'")
    assert float(metric.split()[-1]) == pytest.approx(0.8 * MEMORY_LIMIT_BYTES)


def test_the_image_compiles_no_module_when_it_starts(docker):
    assert not any((BASE_IMAGE / "usr/local").rglob("*.pyc")), "the real base image has no bytecode"
    # In verbose mode, Python names the file of each module's code, and quotes the names of bytecode files.
    docker.run("docker run --env PYTHONVERBOSE=1 tallymq --insecure --check 2>imports.log")
    sources = docker.run("grep '^# code object from' imports.log").splitlines()
    assert [line for line in sources if not line.endswith(".pyc'")] == []


@pytest.mark.parametrize(
    "command",
    [
        "tallymqd --insecure",
        "tallymqd --insecure --gateway",
        "tallymq relay sqlite:///bank.db",
        "tallymq sink orders sqlite:///bank.db --group archive --into orders",
        "tallymq worker consumers.py",
    ],
)
def test_a_program_obeys_a_stop_right_after_its_start(docker, command):
    program, arguments = command.split(maxsplit=1)
    docker.run(f"docker run --detach --name early --entrypoint {program} tallymq {arguments}; docker stop -t 60 early")
    assert int(docker.run("docker wait early")) == 128 + signal.SIGTERM


def test_compose_runs_a_cluster_that_also_comes_back_at_other_addresses(docker):
    up, health = runbook("kubernetes", "Docker Compose")
    compose = up.partition(" up ")[0]
    addresses = "docker inspect tallymq-node-1-1 | jq '[.[].NetworkSettings.Networks[].IPAddress]'"
    docker.run("tar --extract --strip-components=1 --file /path/to/dist/*.tar.gz")
    # Compose builds only images that are missing, which it cannot do without a registry.
    docker.run("for number in 1 2 3; do docker tag tallymq tallymq-node-$number; done")
    docker.run(up)
    assert "3 of 3" in docker.run(health)
    assert "TallyMQ" in docker.run(f"{CURL} --location http://localhost:7072/")
    publish(docker, "payouts-before", "first-payout")
    docker.run(f"{CURL} -X PUT localhost:7072/v1/topics/payouts -d '{json.dumps({'settings': {'order': 'key'}})}'")
    before = docker.run(addresses)
    docker.run(f"{compose} down; for number in 3 1 2; do {compose} up --detach node-$number; done; {up}")
    assert docker.run(addresses) != before
    assert receive(docker, "payouts-before") == "first-payout"
    with transfers(docker, COMPOSE_CLIENT):
        docker.run(f"{compose} restart node-2; {up}")
