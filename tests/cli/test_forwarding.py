"""Every command works through one address of a cluster whose advertised addresses lead nowhere."""

import io
import secrets
import sys
from collections.abc import Iterator

import pytest

from tallymq._transport import fallback
from tallymq.proto import admin_pb2 as admin
from tests.cli.canned import Canned, Late, canned_server
from tests.support.cli.outcome import Tallymq
from tests.support.gateways import running_gateways
from tests.support.hidden import Hidden, hidden_cluster
from tests.support.waiting import wait_for

pytestmark = pytest.mark.long


@pytest.fixture(scope="module")
def hidden(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Hidden]:
    with hidden_cluster(tmp_path_factory.mktemp("hidden")) as made:
        yield made


@pytest.fixture
def foreign() -> Iterator[Canned]:
    with canned_server() as canned:
        canned.will("GetNode", admin.GetNodeReply(cluster="theirs", node=admin.NodeStatus(node="node-1")))
        canned.will("ListNodes", admin.ListNodesReply())
        canned.will("ListShards", admin.ListShardsReply())
        yield canned


def through(bare: Tallymq, address: str) -> Tallymq:
    return lambda *words: bare("--server", address, "--timeout", "60s", "-o", "json", *words)


def expect_all_commands_to_work(run: Tallymq, monkeypatch: pytest.MonkeyPatch) -> None:
    topic = f"t-{secrets.token_hex(4)}"
    assert run("topic", "create", topic, "--queues", "4").code == 0
    ids = [run("message", "publish", topic, key, "--key", key).data["message_id"] for key in "abcdef"]
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(b"1\n2\n")))
    assert run("message", "publish", topic, "--lines").data["stored"] == 2
    assert [run("message", "get", each).data["body"] for each in ids] == list("abcdef")
    assert len(run("message", "tail", topic).out.splitlines()) == 8
    assert len(run("message", "consume", topic, "--group", topic, "-n", "8").out.splitlines()) == 8
    # During a leadership transfer, the counts may be a moment old.
    wait_for("no lag", lambda: [each["lag"] for each in run("group", "show", topic).data["queues"]] == [0] * 4)
    assert {each["node"] for each in run("node", "list").data if each["answers"]} >= {"node-1", "node-2", "node-3"}
    for line in (
        *("cluster health", "cluster status", "shard list", "shard show 1", "node show node-2", "transaction list"),
        *("operation list", f"group dead-letters {topic} {topic}", f"topic show {topic}"),
        # A forwarded consumer polls, so its group counts as reading the topic for some seconds more.
        *(f"topic delete {topic} --yes", f"group delete {topic} --yes"),
    ):
        done = run(*line.split())
        assert (line, done.code, len(done.err.splitlines()) <= 1) == (line, 0, True), done


@pytest.mark.soak
def test_all_commands_work_through_a_load_balancer(
    bare_cli: Tallymq, hidden: Hidden, monkeypatch: pytest.MonkeyPatch
) -> None:
    expect_all_commands_to_work(through(bare_cli, hidden.proxy.address), monkeypatch)


def test_all_commands_work_through_a_gateway(
    bare_cli: Tallymq, hidden: Hidden, monkeypatch: pytest.MonkeyPatch
) -> None:
    with running_gateways(hidden.cluster) as (gateway,):
        expect_all_commands_to_work(through(bare_cli, gateway.client_address), monkeypatch)


@pytest.mark.parametrize("advertised", ["refusing", "silent", "another cluster", "a namesake", "the same node", "own"])
def test_the_fallback_is_reported_once_and_only_if_needed(
    bare_cli: Tallymq, hidden: Hidden, foreign: Canned, advertised: str
) -> None:
    address = hidden.follower().client_address
    run = through(bare_cli, address)
    if advertised == "a namesake":
        leader = admin.NodeStatus(node=hidden.cluster.wait_leaders()[0])
        foreign.will("GetNode", admin.GetNodeReply(cluster="tests", node=leader))
    with hidden.advertising(advertised, address if advertised == "the same node" else foreign.address):
        created, health = run("topic", "create", f"t-{secrets.token_hex(4)}"), run("cluster", "health")
    for done in (created, health):
        assert (done.code, done.err.count(f"Forwarding through {address}")) == (0, advertised != "own"), done
    assert (health.data["nodes_answering"], health.data["checks"]["dead_letters"]) == (3, "ok")
    assert not foreign.asked["CreateTopic"]


def test_a_slow_namesake_gets_no_command(
    bare_cli: Tallymq, hidden: Hidden, foreign: Canned, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(fallback, "PROBE_TIMEOUT_S", 30)
    leader = admin.NodeStatus(node=hidden.cluster.wait_leaders()[0])
    foreign.will("GetNode", Late(admin.GetNodeReply(cluster="tests", node=leader), 2 * fallback.FORWARD_AFTER_S))
    with hidden.advertising("a namesake", foreign.address):
        created = through(bare_cli, hidden.follower().client_address)("topic", "create", "past-a-slow-namesake")
    assert (created.code, foreign.asked["CreateTopic"]) == (0, [])


def test_forwarding_can_be_forced_and_forbidden(bare_cli: Tallymq, hidden: Hidden, foreign: Canned) -> None:
    run = through(bare_cli, hidden.follower().client_address)
    with hidden.advertising("another cluster", foreign.address):
        for line in ("topic create forced", "cluster health"):
            done = run("--forwarding", "always", *line.split())
            assert (done.code, done.err, dict(foreign.asked)) == (0, "", {})
    assert run("--forwarding", "never", "--timeout", "1s", "topic", "create", "forbidden").code == 5
    assert run("--forwarding", "never", "cluster", "health").data["nodes_answering"] == 1


def test_bench_and_a_transfer_of_leadership_are_forwarded(bare_cli: Tallymq, hidden: Hidden) -> None:
    run = through(bare_cli, hidden.proxy.address)
    measured = run("bench", "end-to-end", "--duration", "1s", "--warm-up", "0", "--in-flight", "4")
    assert (measured.code, measured.data["runs"][0]["failed"]) == (0, 0)
    name = hidden.follower().name
    wait_for("the transfer", lambda: run("shard", "transfer", "0", name, "--yes").code == 0)


def test_health_still_finds_a_dead_node(bare_cli: Tallymq, hidden: Hidden) -> None:
    alive, _, dead = hidden.cluster.nodes
    dead.kill()
    health = through(bare_cli, alive.client_address)("cluster", "health")
    dead.start()
    dead.wait_ready()
    assert (health.code, health.data["nodes_answering"]) == (1, 2)
    assert f"does not answer through {alive.client_address}" in health.out
    wait_for("recovery", lambda: through(bare_cli, alive.client_address)("cluster", "health").code == 0)
