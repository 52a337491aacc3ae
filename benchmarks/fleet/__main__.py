"""`python -m benchmarks.fleet`: what a fleet of Go clients costs three nodes, as a Markdown table.

The clients belong to 20 services. Each consumes a topic and answers checks, and together they send 50 transactions a
second. Every part runs on new nodes, which balance their leaderships every 5 s.
"""

import argparse
import resource
import statistics
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from itertools import pairwise
from pathlib import Path
from typing import NamedTuple

from benchmarks.compiled import BUILD, build_generator
from benchmarks.fleet.clients import RATE, TOPICS, Fleet, running_fleet
from benchmarks.library import jetstream, messages
from benchmarks.runs import standing_still
from benchmarks.works import GO_PUBLISH_FLEET
from tallymq import Tally
from tallymq.proto import messaging_pb2, messaging_pb2_grpc
from tests.compatibility.releases import export
from tests.support.calls import calls_of
from tests.support.nodes import CALL_S, Cluster, Node

BALANCE_MS = 5_000
SETTLE_S = 3.0
ROUNDS = 3


class Row(NamedTuple):
    """A line of the table."""

    what: str
    measured: str
    target: str = ""


class Costs(NamedTuple):
    """What a fleet costs all nodes together, except for the memory, which is the mean of the nodes."""

    connect_cpu_s: float
    cores: float
    memory_bytes: float
    upkeep_calls: int


@dataclass
class Rig:
    """The load generator, the environment that selects the nodes' code, and the options."""

    program: Path
    code: Mapping[str, str]
    clients: int
    few: int
    seconds: float

    @contextmanager
    def cluster(self) -> Iterator[Cluster]:
        """Yield three new nodes that have the services' topics and share the leaderships."""
        settings = {"balance_interval_ms": BALANCE_MS}
        with tempfile.TemporaryDirectory() as folder, Cluster.create(Path(folder), settings=settings) as cluster:
            for node in cluster.nodes:
                node.environment = self.code
                node.spreads_queues = False
            cluster.start()
            with Tally(cluster.url) as tally:
                for topic in TOPICS:
                    tally.admin.create_topic(topic)
            cluster.wait_balanced()
            yield cluster


def route_of(cluster: Cluster) -> messaging_pb2.RouteReply:
    """Return the leaders, and the shards of the services' topics."""
    with cluster.nodes[0].channel() as channel:
        return messaging_pb2_grpc.MessagingStub(channel).Route(
            messaging_pb2.RouteRequest(topics=TOPICS), timeout=CALL_S
        )


def upkeep_calls(nodes: list[Node]) -> int:
    """Return the calls with which clients have looked for leaders."""
    calls = calls_of(nodes)
    return calls["Route"] + calls["GetNode"]


def cpu_s(nodes: list[Node]) -> float:
    """Return the CPU time of these nodes so far."""
    return sum(node.cpu_s() for node in nodes)


def costs_of(rig: Rig, clients: int) -> Costs:
    """Connect the clients one after another, and let them send."""
    with rig.cluster() as cluster:
        nodes = cluster.nodes
        empty_s = cpu_s(nodes)
        with running_fleet(rig.program, cluster, clients):
            connect_cpu_s = cpu_s(nodes) - empty_s
            time.sleep(SETTLE_S)
            calls_before = upkeep_calls(nodes)
            before_s = cpu_s(nodes)
            time.sleep(rig.seconds)
            cores = (cpu_s(nodes) - before_s) / rig.seconds
            memory_bytes = statistics.mean(node.rss_bytes() for node in nodes)
            return Costs(connect_cpu_s, cores, memory_bytes, upkeep_calls(nodes) - calls_before)


def steady(rig: Rig) -> Iterator[Row]:
    """Compare many clients with few. The cost of one client is the difference, divided by the added clients."""
    few = costs_of(rig, rig.few)
    many = costs_of(rig, rig.clients)
    added = rig.clients - rig.few
    yield Row(
        f"nodes' CPU at {RATE}/s, {rig.clients:,} clients against {rig.few:,}",
        f"{many.cores / few.cores:.2f} times: {many.cores:.2f} cores against {few.cores:.2f}",
        "1.25 times",
    )
    yield Row(f"`Route` and `GetNode` calls in those {rig.seconds:g} s", f"{many.upkeep_calls:,}")
    connect_ms = (many.connect_cpu_s - few.connect_cpu_s) / added * 1e3
    yield Row("nodes' CPU to connect one client, with its first transaction", f"{connect_ms:.0f} ms", "10 ms")
    memory_kb = (many.memory_bytes - few.memory_bytes) / added / 1e3
    yield Row("a node's memory for each client", f"{memory_kb:.0f} KB", "100 KB")


def longest_pause_s(times: list[float], began: float, ended: float) -> float:
    """Return the longest time without an event in a period."""
    inside = [began, *(each for each in times if began < each < ended), ended]
    return max(later - earlier for earlier, later in pairwise(inside))


def lowest_share(fleet: Fleet, topics: list[str], began: float, ended: float) -> float:
    """Return the messages of these topics that were handled in their worst second, as a share of the offered ones."""
    seconds = [int(each - began) for each in fleet.times("handled", topics) if each >= began]
    return min(map(seconds.count, range(int(ended - began)))) / (RATE * len(topics) / len(TOPICS))


def node_restart(end: Callable[[Node], object], what: str, target: str, rig: Rig) -> Iterator[Row]:
    """End the leader of shard 0, start it again, and watch the fleet for twice the measured time."""
    with rig.cluster() as cluster, running_fleet(rig.program, cluster, rig.clients) as fleet:
        time.sleep(SETTLE_S)
        route = route_of(cluster)
        victim = cluster.node(route.shards[0].leader)
        others = [node for node in cluster.nodes if node is not victim]
        led = {shard.shard for shard in route.shards if shard.leader == victim.name}
        hit = [[each.topic for each in route.topics if shard in each.queue_shards] for shard in led]
        unaffected = [each.topic for each in route.topics if led.isdisjoint(each.queue_shards)]
        calls_before = upkeep_calls(others)
        began = time.time()
        end(victim)
        victim.start()
        time.sleep(2 * rig.seconds)
        ended = time.time()
        pause_s = max(longest_pause_s(fleet.times("handled", topics), began, ended) for topics in hit if topics)
        measured = (
            f"its shards pause for {pause_s:.1f} s; "
            f"the others keep {lowest_share(fleet, unaffected, began, ended):.0%} "
            f"of their rate in their worst second; {len(fleet.times('failed')):,} calls fail"
        )
        yield Row(f"{what}, {rig.clients:,} clients", measured, target)
        yield Row(
            "`Route` and `GetNode` calls at the other nodes meanwhile", f"{upkeep_calls(others) - calls_before:,}"
        )


def client_restart(rig: Rig) -> Iterator[Row]:
    """Kill all clients, and start as many at once."""
    with rig.cluster() as cluster:
        with running_fleet(rig.program, cluster, rig.clients):
            terms = sum(shard.term for shard in route_of(cluster).shards)
        began = time.time()
        with running_fleet(rig.program, cluster, rig.clients, at_once=True) as fleet:
            took_s = fleet.times("ready")[0] - began
            time.sleep(rig.seconds)
            elections = sum(shard.term for shard in route_of(cluster).shards) - terms
            failed = len(fleet.times("failed"))
    measured = f"{elections} elections; each has sent a transaction after {took_s:.1f} s; {failed:,} calls fail"
    yield Row(f"all {rig.clients:,} clients restart at once", measured, "no election; 30 s")


def against_nats(rig: Rig) -> Iterator[Row]:
    """Publish from separate clients of this tree's library, in alternating rounds with JetStream."""
    options = argparse.Namespace(build=BUILD, seconds=rig.seconds / 6, warm_up_s=1.0)
    work = GO_PUBLISH_FLEET
    ours: list[float] = []
    theirs: list[float] = []
    with rig.cluster() as cluster, jetstream.rival(work, cluster.nodes[0].folder.parent, options) as rival:
        for topic in TOPICS[:ROUNDS]:
            ours.append(messages.measure(cluster, work, topic, options).operations_per_s)
            with standing_still(cluster):
                theirs.append(rival().operations_per_s)
    ratio = statistics.median(own / other for own, other in zip(ours, theirs, strict=True))
    measured = f"{ratio:.2f}: {statistics.median(ours):,.0f}/s against {statistics.median(theirs):,.0f}/s"
    yield Row(f"publishes from {work.clients} clients, against NATS {jetstream.VERSION}", measured, "0.4")


PARTS: Mapping[str, Callable[[Rig], Iterator[Row]]] = {
    "steady": steady,
    "kill": partial(node_restart, Node.kill, "a node is killed", "5 s; 50%; none"),
    "stop": partial(node_restart, Node.stop, "a graceful restart", "2 s; no call fails"),
    "clients": client_restart,
    "nats": against_nats,
}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", nargs="+", choices=PARTS, default=[*PARTS], help="the parts to run (all)")
    parser.add_argument("--clients", type=int, default=2_000, help="the size of the fleet (2,000)")
    parser.add_argument("--few", type=int, default=100, help="the size that it is compared with (100)")
    parser.add_argument("--seconds", type=int, default=30, help="the measured time (30)")
    parser.add_argument("--nodes-commit", default="", help="run the nodes of this git commit")
    parser.add_argument("--library-commit", default="", help="build the fleet with the Go library of this git commit")
    given = parser.parse_args()
    if not len(TOPICS) <= given.few < given.clients or given.seconds < 1:
        parser.error(f"--few must be at least {len(TOPICS)} and below --clients, and --seconds at least 1")
    files_max = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    if files_max < 4 * given.clients:
        parser.error(f"{given.clients:,} clients need a limit of {4 * given.clients:,} open files; see `ulimit -Hn`")
    with tempfile.TemporaryDirectory() as folder:
        code = export(given.nodes_commit, Path(folder, "nodes")) if given.nodes_commit else {}
        program = build_generator(given.library_commit, Path(folder, "library"))
        rig = Rig(program, code, given.clients, given.few, given.seconds)
        print("| what | measured | target |\n| --- | --- | --- |")
        for part in given.only:
            for row in PARTS[part](rig):
                print(f"| {' | '.join(row)} |", flush=True)


if __name__ == "__main__":
    main()
