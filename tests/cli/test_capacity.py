"""`tallymq plan`: its arithmetic, its sources of CPU costs, its trends, and the examples in its guide."""

import json
import re
from dataclasses import replace
from pathlib import Path
from statistics import mean

import pytest

from tallymq._shared.cluster.shard_advice import SHARDS_PER_NODE
from tallymq.admin import HistorySample
from tallymq.admin._reading import read_all
from tallymq.cli import command
from tallymq.cli.bench.nodes import UNKNOWN, node_figures
from tallymq.cli.capacity import costs, model
from tallymq.cli.capacity.model import Workload
from tallymq.cli.capacity.trend import cpu_full_ms
from tallymq.proto import admin_pb2 as admin
from tallymq.raftlog.membership import NODES_MAX
from tallymq.service.server.local_cluster import SHARDS_EACH
from tests.cli.canned import Refuse
from tests.support.cli.answers import well
from tests.support.ports import free_port

GUIDE = Path(__file__).resolve().parents[2] / "docs" / "guides" / "capacity.md"
HOUR_MS, WEEK_MS = 3_600_000, 7 * 86_400_000
BENCH = {"kind": "transactions", "body_bytes": 1024, "operations_per_s": 5000.0, "rate": None}
OF_NODES = {"replicas": 3, "server_cpu_us": 400.0, "busiest_node_cores": 0.9}


@pytest.fixture
def offline(bare_cli):
    return lambda *words: bare_cli("-o", "json", "plan", "--reference", *words)


@pytest.fixture
def with_bench(bare_cli, tmp_path):
    def run(content, *words):
        path = tmp_path / "bench.json"
        path.write_bytes(content if isinstance(content, bytes) else json.dumps(content).encode())
        return bare_cli("-o", "json", "plan", "--bench", str(path), "--rate", "1000", "--groups", "0", *words)

    return run


def samples(loop_cores, **counts):
    """Return a sample of 10 s for each share of a core."""
    cpu = [{"loop_cpu_ms": round(each * 10_000), "cpu_ms": round(each * 10_000)} for each in loop_cores]
    return [admin.HistorySample(interval_ms=10_000, **each, **counts) for each in cpu]


def serve(server, history, **report):
    node = admin.NodeStatus(node="n1", client_address=server.address)
    server.will("GetNode", admin.GetNodeReply(node=node, report=admin.NodeReport(free_bytes=5 << 30, **report)))
    server.will("ListNodes", admin.ListNodesReply(nodes=[node]))
    server.will("ListShards", admin.ListShardsReply(shards=[{"status": {"shard": 1}, "voters": ["n1"]}]))
    server.will("GetHistory", history if isinstance(history, Refuse) else admin.GetHistoryReply(samples=history))


def test_the_limits_are_the_servers():
    assert (model.NODES_MAX, SHARDS_PER_NODE) == (NODES_MAX, SHARDS_EACH)


@pytest.mark.parametrize("replicas", [3, 5])
@pytest.mark.parametrize("rate", [0.001, 100, 20_000, 70_000, 1e6, 1e9])
def test_a_plan_is_the_smallest_that_survives_a_lost_node(rate, replicas):
    workload = Workload(rate, 1024, replicas=replicas)
    found = model.plan(workload, 1.0, WEEK_MS)

    def carries(clusters, nodes):
        return clusters * model.RATE_SHARE * model.sustainable_rate(workload, 1.0, nodes - 1) >= rate

    assert replicas <= found.nodes <= NODES_MAX
    assert carries(found.clusters, found.nodes)
    assert found.nodes == replicas or not carries(found.clusters, found.nodes - 1)
    assert not carries(found.clusters - 1, NODES_MAX)
    assert found.sustainable_rate_one_lost < found.sustainable_rate
    survivors = found.clusters * max(replicas, found.nodes - 1)
    assert survivors * found.data_bytes >= replicas * rate * 1024 * WEEK_MS / 1000
    assert found.data_bytes < model.DISK_SHARE * found.disk_bytes


@pytest.mark.parametrize("clients", [1, 1_000])
def test_each_further_node_adds_something_but_not_all_of_a_share(clients):
    workload = Workload(10_000, 1024, clients=clients)
    rates = [model.sustainable_rate(workload, 1.0, nodes) for nodes in range(3, NODES_MAX + 1)]
    assert rates == sorted(set(rates))
    assert rates[-1] < 0.9 * rates[0] * NODES_MAX / 3


def test_the_efficiency_is_that_of_the_published_runs():
    rows = json.loads((GUIDE.parents[2] / "benchmarks/results/scale_out/rounds.json").read_text(encoding="utf-8"))[
        "rows"
    ]

    def measured(nodes, shape):
        own = [row for row in rows if (row["nodes"], row["shape"]) == (nodes, shape) and row["kind"] != "keyed"]
        return mean(large[0] / small[0] for row in own for large, small in zip(row["large"], row["small"], strict=True))

    for shape, used in (("shared", costs.SHARED_EFFICIENCY), ("many", costs.LONE_EFFICIENCY)):
        assert used[1:] == tuple(round(measured(nodes, shape), 2) for nodes in costs.MEASURED_NODES[1:])


def test_several_topics_cost_the_measured_multiple_of_one(offline):
    def cpu_us(*words):
        return offline("--rate", "100", "--groups", "0", *words).data["plan"]["cpu_us"]

    for words, ratio in (("2", 10.4 / 2.6), ("3", 17.2 / 2.6), ("3 --beside", 9.9 / 2.6), ("4", 24.0 / 2.6)):
        assert cpu_us("--topics", *words.split()) == pytest.approx(ratio * cpu_us(), rel=0.01)


def test_each_topic_of_a_transaction_is_stored_and_delivered():
    one, three = (Workload(100, 1024, topics=topics) for topics in (1, 3))
    small, large = (model.plan(each, 1.0, WEEK_MS) for each in (one, three))
    assert large.network_in_bytes_per_s == 3 * small.network_in_bytes_per_s
    assert large.data_bytes > 2 * small.data_bytes
    delivery_us = one.reference_us - replace(one, groups=0).reference_us
    assert three.reference_us - replace(three, groups=0).reference_us == pytest.approx(3 * delivery_us)


def test_the_topics_appear_only_in_a_plan_that_has_several(offline):
    assert offline("--rate", "100").data["workload"].keys().isdisjoint({"topics", "beside"})
    assert offline("--rate", "100", "--topics", "3").data["workload"]["topics"] == 3
    for words in ("--topics 3", "--rate 1 --beside", "--rate 1 --topics 2 --kind publish", "--rate 1 --topics 0"):
        assert offline(*words.split()).code == 2, words


def test_a_plan_says_when_it_extrapolates(offline):
    small, measured, large = (" ".join(offline("--rate", rate).data["assumptions"]) for rate in ("1k", "20k", "1M"))
    assert "in a cluster of three" not in small
    assert "That was measured on one machine" in measured
    assert "is extrapolated: it was measured up to 15 nodes" in large


def test_the_loss_of_a_large_cluster_that_was_measured_is_not_counted_twice(with_bench):
    def cpu_us(measured_nodes):
        return with_bench(BENCH | OF_NODES | {"nodes": measured_nodes}).data["plan"]["cpu_us"]

    assert cpu_us(9) == pytest.approx(cpu_us(3) * Workload(1, 1024).efficiency(9), abs=0.1)


def test_lone_messages_are_padded_only_up_to_what_compaction_allows():
    live_bytes = 10 * (100 + costs.RECORD_BYTES) * 3_600
    assert model.plan(Workload(10, 100), 1.0, HOUR_MS).data_bytes == model.LOG_TO_LIVE_MAX * live_bytes


def test_a_disk_limit_adds_nodes_and_then_clusters(offline):
    free, small, tiny = (
        offline("--rate", "1000", *words).data["plan"] for words in ((), ("--disk", "1TB"), ("--disk", "8GiB"))
    )
    assert free["nodes"] < small["nodes"]
    assert small["disk_bytes"] <= 10**12 < free["disk_bytes"]
    assert (small["clusters"], tiny["clusters"] > 1, tiny["disk_bytes"] <= 8 << 30) == (1, True, True)


def test_the_largest_input_has_an_answer(offline):
    words = "--rate 1e9 --size 4128768 --retention 36500d --groups 1000 --replicas 5 --disk 8GiB"
    assert offline(*words.split()).data["plan"]["disk_bytes"] <= 8 << 30


@pytest.mark.parametrize("text", ["20000", "20,000", "20_000/s", " 20k/s ", "2e4", "1.2M/min", "1,728,000,000 / day"])
def test_rates_are_read_as_people_write_them(offline, text):
    assert offline("--rate", text).data["workload"]["rate"] == 20_000


@pytest.mark.parametrize(
    "words",
    [
        *(f"--rate={text}" for text in ("0", "-5", "nan", "inf", "1e10", "20,00", "5/week", "5m", "")),
        *(f"--rate=1 {more}" for more in ("--size=0", "--size=5MiB", "--retention=0", "--disk=1GB", "--replicas=2")),
        "--size=100",
    ],
)
def test_a_wrong_value_is_a_usage_error_that_names_its_option(offline, words):
    ran = offline(*words.split())
    assert ran.code == 2
    assert (words.split()[-1].partition("=")[0] if "--rate" in words else "--rate") in ran.error["message"]


@pytest.mark.parametrize("option", ["--size=2KiB", "--retention=1d", "--disk=1TB"])
def test_a_workload_without_a_rate_is_not_ignored(tallymq, option):
    ran = tallymq("plan", option)
    assert (ran.code, f"{option.partition('=')[0]} needs --rate" in ran.err) == (2, True)


def test_a_trickle_is_not_written_with_an_exponent(bare_cli):
    assert "under 0.01 Mbit/s in" in bare_cli("plan", "--reference", "--rate", "10/day").out


def test_a_bench_result_sets_the_cpu_cost(with_bench):
    found = with_bench(BENCH | OF_NODES).data
    assert (found["source"], found["trend"], found["plan"]["cpu_us"]) == ("bench", None, 400)
    # Three nodes share 400 us. After a loss, each of two does a follower's 100 us and half of the leader's extra 100.
    assert (found["plan"]["sustainable_rate"], found["plan"]["sustainable_rate_one_lost"]) in {
        (7500, 6666),
        (7499, 6666),
    }
    for more in (("--size", "64KiB"), ("--groups", "2"), ("--replicas", "5")):
        assert with_bench(BENCH | OF_NODES, *more).data["plan"]["cpu_us"] > 400
    assert "likely too large" not in found["assumptions"][0]
    assert "likely too large" in with_bench(BENCH | OF_NODES | {"busiest_node_cores": 0.1}).data["assumptions"][0]


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_a_result_without_figures_of_the_nodes_is_taken_for_their_limit(with_bench, encoding):
    assert with_bench(json.dumps(BENCH).encode(encoding)).data["plan"]["cpu_us"] == 600


@pytest.mark.parametrize(
    ("content", "cause"),
    [
        (b"", "truncated"),
        (b"RUN  PER SECOND", "malformed"),
        (b"\xff", "is not UTF-8"),
        ("{}".encode("utf-16-le"), "is not UTF-8"),
        (b'{"runs":' + b"[" * 1_000_000, "not a usable result"),
        ([], "Expected `object`"),
        ({"error": {}}, "kind"),
        (BENCH | {"operations_per_s": 0}, "operations_per_s"),
        (BENCH | {"operations_per_s": 1e-320}, "not plausible"),
        (BENCH | {"rate": 50}, "--rate hides their limit"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_an_unusable_bench_result_is_a_usage_error(with_bench, content, cause):
    ran = with_bench(content)
    assert ran.code == 2
    assert cause in ran.error["message"]


def test_the_nodes_cpu_time_is_divided_among_the_operations_unless_one_restarted():
    before, after = well(), well()
    for earlier, later, used_ms in zip(before.answers, after.answers, (600, 200, 200), strict=True):
        earlier.report.cpu_ms, later.report.cpu_ms = 1000, 1000 + used_ms
    figures = {"nodes": 3, "replicas": 3, "server_cpu_us": 100.0, "busiest_node_cores": 0.3}
    assert node_figures(before, after, 10_000, 5_000) == figures
    before.answers[1].report.uptime_ms = 5_000
    assert node_figures(before, after, 10_000, 5_000) == UNKNOWN
    assert node_figures(replace(before, answers=before.answers[:1]), after, 10_000, 5_000) == UNKNOWN


def test_cpu_runs_out_where_its_trend_reaches_a_core():
    rising = samples([0.35 + 0.3 * number / 360 for number in range(1, 361)])
    assert cpu_full_ms(read_all(HistorySample, rising)) == pytest.approx(HOUR_MS, rel=0.001)
    assert cpu_full_ms(read_all(HistorySample, samples([0.99] * 6))) == 0
    for unknown in (rising[:89], rising[::-1], samples([0.4] * 360), samples([0.1, 0.6] * 180), []):
        assert cpu_full_ms(read_all(HistorySample, unknown)) is None


def test_a_busy_cluster_gives_its_cpu_cost_and_its_trends(tallymq, server):
    counts = {"stored": 40_000, "prepared": 40_000, "stored_bytes": 40_000 * 1024, "acknowledged": 40_000}
    serve(server, samples([0.8] * 100, **counts), disk_full_ms=26 * HOUR_MS)
    found = tallymq("-o", "json", "plan", "--rate", "100").data
    # The one replica takes 200 us as leader, and two followers would take half of that each.
    assert (found["source"], found["plan"]["cpu_us"]) == ("cluster", 400)
    assert "taken to come from 50 clients" in tallymq("-o", "json", "plan", "--rate", "100", "--clients", "50").out
    (trend,) = found["trend"]
    assert trend == {
        "node": "n1",
        "responds": True,
        "history_ms": 1_000_000,
        "messages_per_s": 4000,
        "cpu_cores": 0.8,
        "cpu_full_ms": None,
        "free_bytes": 5 << 30,
        "disk_full_ms": 26 * HOUR_MS,
    }
    row = re.split(r" {2,}", tallymq("plan").out.splitlines()[1])
    assert row == ["n1", "4,000", "80%", "not at this trend", "5.0 GiB", "in 1d2h"]
    documented = (GUIDE.parents[1] / "cli-json.md").read_text(encoding="utf-8")
    for name in (*found, *found["workload"], *found["plan"], *trend):
        assert re.search(rf"[`{{ ]{name}[`,}}]", documented), name


@pytest.mark.parametrize(
    ("history", "note", "outlook"),
    [
        (samples([0.05] * 3, stored=10), "too little load", "needs 15m of history"),
        (Refuse("PERMISSION_DENIED"), "The load of n1 is unknown", "unknown"),
    ],
)
def test_a_cluster_that_cannot_be_measured_is_planned_by_the_reference(
    tallymq, server, offline, history, note, outlook
):
    serve(server, history)
    found = tallymq("-o", "json", "plan", "--rate", "100").data
    assert (found["source"], found["plan"]) == ("reference", offline("--rate", "100").data["plan"])
    assert note in found["assumptions"][0]
    assert tallymq("plan").out.count(outlook) == 2


def test_only_a_server_that_was_not_named_may_be_missing(bare_cli, monkeypatch):
    port = free_port()
    monkeypatch.setattr(command, "CLIENT_PORT", port)
    words = ("--context", "", "--timeout", "50ms", "-o", "json", "plan")
    unnamed = bare_cli(*words, "--rate", "100")
    assert (unnamed.data["source"], "No cluster answers" in unnamed.err) == ("reference", True)
    assert bare_cli(*words).code == bare_cli(*words, "--rate", "100", "--server", f"127.0.0.1:{port}").code == 5


def test_many_clients_cost_more_until_their_rates_fill_frames(offline):
    def plan(rate, clients):
        return offline("--rate", rate, "--groups", "0", "--clients", clients).data

    shared, lone, busy = plan("700", "1"), plan("700", "128"), plan("700k", "128")
    assert lone["plan"]["cpu_us"] > 10 * shared["plan"]["cpu_us"]
    assert busy["plan"]["cpu_us"] < 1.5 * plan("700k", "1")["plan"]["cpu_us"]
    assert 10 * lone["plan"]["shard_rate"] < shared["plan"]["shard_rate"]
    assert "--clients" in " ".join(shared["assumptions"])
    assert "128 client processes" in " ".join(lone["assumptions"])


def test_a_bench_of_many_clients_gives_the_cost_of_as_many(with_bench):
    result = BENCH | OF_NODES | {"clients": 128}
    assert with_bench(result, "--clients", "128").data["plan"]["cpu_us"] == OF_NODES["server_cpu_us"]
    assert with_bench(result).data["plan"]["cpu_us"] < OF_NODES["server_cpu_us"] / 10
    assert with_bench(result | {"clients": None}).data["plan"]["cpu_us"] == OF_NODES["server_cpu_us"]


def sending_us(offline, *words):
    return offline("--rate", "1000", "--groups", "0", *words).data["plan"]["cpu_us"]


def test_the_processes_that_write_to_one_outbox_cost_the_nodes_nothing(offline):
    outbox_us = sending_us(offline, "--kind", "outbox", "--clients", "200")
    assert outbox_us == pytest.approx(costs.OUTBOX_NODES_RATIO * sending_us(offline, "--kind", "publish"), abs=0.2)


def test_each_database_with_an_outbox_sends_frames_of_its_own(offline):
    one_us, many_us = (sending_us(offline, "--kind", "outbox", "--databases", count) for count in ("1", "200"))
    assert many_us - one_us == pytest.approx(4 * costs.LONE_US["publish"], abs=0.2)


def test_three_topics_cost_an_outbox_three_messages(offline):
    one_us, three_us = (sending_us(offline, "--kind", "outbox", "--topics", count) for count in ("1", "3"))
    assert three_us == pytest.approx(3 * one_us, abs=0.2)


def test_many_consumers_cost_as_much_behind_an_outbox():
    def delivery_us(kind):
        workload = Workload(1_000, 1024, kind, clients=200)
        return workload.reference_us - replace(workload, groups=0).reference_us

    assert delivery_us("outbox") == pytest.approx(delivery_us("transactions"))


@pytest.mark.parametrize(("databases", "is_too_little"), [("1", True), ("100", False)])
def test_a_plan_says_when_the_shippers_cannot_carry_the_rate(bare_cli, databases, is_too_little):
    planned = bare_cli("plan", "--reference", "--rate", "50k", "--kind", "outbox", "--databases", databases)
    assert ("which is too little" in planned.out) == is_too_little


@pytest.mark.parametrize("words", ["--rate 1 --databases 2", "--rate 1 --kind outbox --databases 0", "--databases 2"])
def test_a_number_of_databases_is_not_ignored(offline, words):
    ran = offline(*words.split())
    assert ran.code == 2
    assert "--databases" in ran.error["message"]


def test_a_cluster_that_shippers_load_gives_the_cost_of_an_outbox(tallymq, server):
    serve(server, samples([0.8] * 100, stored=40_000, stored_bytes=40_000 * 1024))
    words = ("--rate", "4000", "--groups", "0", "--kind", "outbox", "--clients", "200")
    assert tallymq("-o", "json", "plan", *words).data["plan"]["cpu_us"] == 400


def test_the_guide_shows_what_the_command_prints(bare_cli):
    examples = re.findall(r"```console\n\$ tallymq (.*?)\n(.*?)```", GUIDE.read_text(encoding="utf-8"), re.DOTALL)
    assert len(examples) == 4
    for words, printed in examples:
        assert bare_cli(*words.split()).out.startswith(printed)


@pytest.mark.parametrize(("replicas", "is_advised"), [("3", False), ("5", True)])
def test_spreading_is_advised_only_where_the_cluster_does_not_always_spread(bare_cli, replicas, is_advised):
    workload = ("--rate", "20000", "--size", "1KiB", "--retention", "1d")
    planned = bare_cli("plan", "--reference", *workload, "--replicas", replicas)
    assert "Busy topics" in planned.out
    assert ("--spread" in planned.out) == is_advised
