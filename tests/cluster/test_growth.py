"""A cluster grows under load by the commands of docs/runbooks/growth.md."""

import io
import json
import re
import shutil
import signal
import subprocess
import sys
from collections import Counter
from contextlib import contextmanager, redirect_stderr, redirect_stdout
from pathlib import Path

import pytest

from tallymq import Tally
from tallymq.cli.authority import Authority
from tallymq.cli.program import main
from tests.compatibility.releases import code_of, python_environment
from tests.support.gateways import running_gateways
from tests.support.nodes import Cluster, configuration
from tests.support.operating import END_S, TOPIC, Joining, Operated, operating
from tests.support.releases import LATEST_RELEASE
from tests.support.waiting import wait_for

RUNBOOK = (Path(__file__).parents[2] / "docs" / "runbooks" / "growth.md").read_text(encoding="utf-8")
SHARDS = QUEUES = 12
BALANCE_MS = 300


@pytest.fixture(autouse=True)
def _cli_in_this_process(monkeypatch):
    """Starting an interpreter for each command would take most of the time."""

    def tallymq(operated, *words):
        out, err = io.StringIO(), io.StringIO()
        signal.alarm(int(END_S))
        with redirect_stdout(out), redirect_stderr(err), pytest.raises(SystemExit) as left:
            main(operated.command(*words)[3:])
        signal.alarm(0)
        return subprocess.CompletedProcess(words, left.value.code, out.getvalue(), err.getvalue())

    monkeypatch.setattr(Operated, "tallymq", tallymq)
    before = signal.signal(signal.SIGALRM, lambda *_: pytest.fail("the command did not end"))
    yield
    signal.alarm(0)
    signal.signal(signal.SIGALRM, before)


def commands(heading):
    section = RUNBOOK.split(f"## {heading}\n")[1].split("\n## ")[0]
    return [line.split() for line in re.findall(r"^tallymq (.*)$", section, re.MULTILINE)]


def follow(operated, heading):
    for words in commands(heading):
        attempt(operated, words)


def attempt(operated, words):
    """Run a command until it succeeds. An election may leave its outcome unknown, or a peer briefly unreachable."""

    def succeeds():
        ran = operated.tallymq("--timeout", "60s", *words)
        print(words, ran.stderr)
        return ran.returncode == 0

    wait_for(" ".join(words), succeeds, END_S)


def add_shards(operated):
    add = ["shard", "add", "--total", str(SHARDS), "--yes"]
    attempt(operated, add)
    attempt(operated, add)  # Repeating it adds no more.
    wait_for("all shards to be listed", lambda: len(operated.ask("shard", "list")) == SHARDS, END_S)


def add_queues(operated):
    attempt(operated, ["topic", "update", TOPIC, "--queues", str(QUEUES), "--yes"])


def join(operated, name, operation, joining):
    node = operated.machine(name, joining)
    node.arguments += ["--set", f"balance_interval_ms={BALANCE_MS}"]
    operated.cluster.nodes.append(node)
    node.start()
    node.wait_ready(END_S)
    operated.wait(operation)


def add_node(operated, name):
    """Add a node, and check that no other node gets a replica."""
    add, wait = commands("Add nodes")
    # These nodes share a machine. tests/deployment/theseus.py has one for each.
    add = [word for word in add if word not in ("--host", "mq4.example.com")]
    begun = operated.ask(*(word.replace("node-4", name) for word in add))
    assert {step["node"] for step in begun["steps"] if step["kind"] == "copy"} == {name}
    join(operated, name, begun["operation"]["operation"], Joining(begun["join_command"], begun["token"]))
    assert operated.ask(*wait)["steps"] == []


def wait_even(operated, replication_factor):
    """Wait until the most replicas and leaderships of a node are at most 1.3 times the fewest."""

    def is_even():
        led = operated.led()
        replicas = Counter(node for shard in led.values() for node in (*shard.voters, *shard.learners))
        leaders = Counter(shard.status.leader for shard in led.values())
        names = [node.name for node in operated.cluster.nodes]
        return replicas.total() == (SHARDS - 1) * replication_factor + len(names) and all(
            max(counts.values()) <= 1.3 * min(counts[name] for name in names) for counts in (replicas, leaders)
        )

    wait_for("even replicas and leaders", is_even, END_S)


def wait_drained(operated, name):
    def is_drained():
        led = operated.led()
        return len(led) >= 4 and all(shard.status.leader != name for shard in led.values())

    wait_for(f"{name} to lead nothing", is_drained, END_S)


@contextmanager
def load(url, group, code=None):
    """Run a client during the block. It must then receive exactly what it committed, through every queue."""
    command = [sys.executable, Path(__file__).with_name("growth_client.py"), url, group, str(QUEUES)]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    with subprocess.Popen(command, env=python_environment(code or {}), **pipes) as client:
        try:
            assert client.stdout.readline() == "started\n"
            yield
            report = json.loads(client.communicate(timeout=2 * END_S)[0])
        finally:
            client.kill()
    assert report["received"] == report["committed"]


@pytest.mark.soak
def test_an_idle_producer_from_before_a_growth_survives_the_first_node(tmp_path):
    certs, cluster = tmp_path / "certs", Cluster.create(tmp_path, 1)
    (first,) = cluster.nodes
    Authority.open(certs).issue(first.name, [first.host], days=365)
    files = {"peer_certificate": "node-1", "peer_key": "node-1-key", "peer_ca": "ca", "peer_ca_key": "ca-key"}
    settings = {name: str(certs / f"{file}.pem") for name, file in files.items()}
    settings["members"] = f"{first.name}={first.peer_address}/{first.client_address}"
    (first.folder / "node.toml").write_text(configuration(first, [first], settings, None), encoding="utf-8")
    operated = Operated(tmp_path, cluster)
    with cluster, Tally(cluster.url) as tally:
        cluster.start()
        cluster.create_topic(TOPIC)
        tally.publish(TOPIC, "before")
        for name in ("node-2", "node-3"):
            join(operated, name, *operated.begin("add", name))
        operated.wait_voters("node-1", "node-2", "node-3")
        wait_for("the client to learn of a new node", lambda: len(tally._host._runtime.cluster.routes.addresses) > 1)
        first.kill()
        tally.publish(TOPIC, "after", timeout_s=END_S)


@pytest.mark.soak
def test_a_cluster_grows_under_load_while_a_drained_node_is_down(tmp_path):
    with operating(tmp_path, balance_interval_ms=BALANCE_MS) as operated, load(operated.cluster.url, "new"):
        follow(operated, "Drain a node")
        wait_drained(operated, "node-2")
        operated.cluster.node("node-2").stop()
        follow(operated, "Set the replication factor")
        add_shards(operated)
        add_queues(operated)
        operated.cluster.node("node-2").start()
        operated.cluster.node("node-2").wait_ready(END_S)
        follow(operated, "End the maintenance")
        add_node(operated, "node-4")
        wait_even(operated, 3)
        assert {queue["shard"] for queue in operated.ask("topic", "show", TOPIC)["queues"]} == set(range(SHARDS))


@pytest.mark.soak
@pytest.mark.needs_release
def test_three_nodes_grow_to_six_and_four_shards_to_twelve_under_load(tmp_path):
    released = code_of(LATEST_RELEASE)
    with (
        operating(tmp_path, balance_interval_ms=BALANCE_MS) as operated,
        running_gateways(operated.cluster) as (gateway,),
        load(operated.cluster.url, "new"),
        load(operated.cluster.url, "released", released),
        load(f"tally://{gateway.client_address}", "gateway"),
    ):
        follow(operated, "Set the replication factor")
        for name in ("node-4", "node-5", "node-6"):
            add_node(operated, name)
        add_shards(operated)
        add_queues(operated)
        assert {queue["shard"] for queue in operated.ask("topic", "show", TOPIC)["queues"]} == set(range(SHARDS))
        wait_even(operated, 3)
        assert any("discarded the replica" in node.log.read_text() for node in operated.cluster.nodes)
        follow(operated, "Rebalance")
        # Whether twelve shards suffice depends on the measured traffic. A topic with keys gets no queues either way.
        assert len(operated.ask("topic", "show", TOPIC)["queues"]) == QUEUES


@pytest.mark.soak
def test_added_shards_survive_a_crash_of_all_nodes_a_lost_disk_and_other_replication_factors(tmp_path):
    settings = {"balance_interval_ms": BALANCE_MS, "flush_interval_ms": 3_600_000}
    with operating(tmp_path, nodes=4, **settings) as operated, load(operated.cluster.url, "new"):
        cluster = operated.cluster
        add_shards(operated)
        add_queues(operated)
        follow(operated, "Set the replication factor")
        for node in cluster.nodes:
            node.kill()
        cluster.start()
        wait_even(operated, 3)

        lost = cluster.nodes.pop()
        lost.kill()
        shutil.rmtree(lost.data)
        join(operated, lost.name, *operated.begin("replace", lost.name, lost.name))
        attempt(operated, ["shard", "set-replication-factor", "5", "--yes"])
        wait_even(operated, 4)
        wait_for("good health", lambda: operated.tallymq("cluster", "health").returncode == 0, END_S)
        health = operated.ask("cluster", "health")
        assert (health["nodes_answering"], health["shards_led"]) == (4, SHARDS)
