"""Counts the calls of idle clients, also during a failover. Each client answers checks and consumes a topic."""

from contextlib import ExitStack, contextmanager
from itertools import islice

import pytest

from benchmarks.fleet.clients import TOPICS, running_fleet
from tallymq import Decision, Tally
from tallymq._transport import keepalive, leaders
from tallymq.proto import messaging_pb2, messaging_pb2_grpc
from tests.support import toolchains
from tests.support.calls import calls_of, open_streams
from tests.support.gateways import running_gateways
from tests.support.nodes import Cluster, Node
from tests.support.waiting import DEADLINE_S, wait_for

pytestmark = pytest.mark.long

CLIENTS = len(TOPICS)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster.create(tmp_path_factory.mktemp("nodes")) as made:
        made.start()
        for topic in TOPICS:
            made.create_topic(topic, queue_count=1)
        yield made


@pytest.fixture(autouse=True)
def _frequent_upkeep(monkeypatch):
    """Make the Python client's polls and pings, if any, fall into every period that a test observes."""
    monkeypatch.setattr(leaders, "FRESH_S", 1.0)
    monkeypatch.setattr(leaders, "SINGLE_FRESH_S", 1.0)
    monkeypatch.setattr(keepalive, "PING_AFTER_S", 0.5)


@contextmanager
def python_fleet(cluster, _folder):
    with ExitStack() as stack:
        for topic in TOPICS:
            tally = stack.enter_context(Tally(cluster.url, service=topic))
            tally.check(topic)(lambda _half: Decision.COMMIT)
            tally.consumer(topic)(lambda _message: None)
            tally.start()
            tally.prepare(topic, b"").commit()
        yield


def go_fleet(cluster, folder):
    toolchains.go(toolchains.ROOT / "benchmarks" / "library" / "load", "build", "-o", str(folder / "load"), ".")
    return running_fleet(folder / "load", cluster, CLIENTS, at_once=True, sends=False)


def client_calls(servers):
    return sum(count for method, count in calls_of(servers).items() if not method.startswith("Forwarded."))


def wait_until_quiet(servers):
    """Wait for two heartbeat intervals without any call, which clients that poll would never leave."""

    def is_quiet():
        before = client_calls(servers)
        with servers[0].channel() as channel:
            stub = messaging_pb2_grpc.MessagingStub(channel)
            list(islice(stub.WatchRoutes(messaging_pb2.WatchRoutesRequest(), timeout=DEADLINE_S), 4))
        return client_calls(servers) == before

    wait_for("a time without calls", is_quiet)


def wait_for_streams(nodes):
    expected = {"WatchRoutes": CLIENTS, "Session": CLIENTS * len(nodes), "Subscribe": CLIENTS * len(nodes)}
    wait_for("the clients' streams", lambda: {name: open_streams(nodes, name) for name in expected} == expected)


@pytest.mark.parametrize("end", [Node.kill, pytest.param(Node.stop, marks=pytest.mark.soak)])
@pytest.mark.parametrize(
    "fleet", [python_fleet, pytest.param(go_fleet, marks=[pytest.mark.needs_go, pytest.mark.soak])]
)
def test_an_idle_client_makes_no_calls_and_at_most_two_in_a_failover(cluster, tmp_path, fleet, end):
    at_start = calls_of(cluster.nodes)
    with fleet(cluster, tmp_path):
        wait_for_streams(cluster.nodes)
        wait_until_quiet(cluster.nodes)
        # Only a slow connection is a reason to probe a node whose address the program has given.
        assert (calls_of(cluster.nodes) - at_start)["GetNode"] <= 2 * CLIENTS
        victim = cluster.node(cluster.wait_leaders()[0])
        others = [node for node in cluster.nodes if node is not victim]
        before = calls_of(others)
        end(victim)
        victim.start()
        victim.wait_ready()
        wait_for_streams(cluster.nodes)
        made = calls_of(others) - before
    assert made["Route"] + made["GetNode"] <= 2 * CLIENTS, made


@pytest.mark.soak
def test_a_gateway_pushes_routes_too(cluster):
    with running_gateways(cluster) as gateways, Tally(Cluster(gateways).url, forwarding="always") as tally:
        tally.publish(TOPICS[0], b"")
        wait_until_quiet(gateways)
        wait_for("the client's stream", lambda: open_streams(gateways, "WatchRoutes") == 1)
