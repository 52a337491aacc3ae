"""`tallymq bench` against a real node: it reports accurate figures and cleans up afterwards."""

import secrets
import signal
import subprocess
import sys
from pathlib import Path

import grpc
import psutil
import pytest

from tallymq.cli.bench.command import _deleted
from tallymq.cli.bench.load.offer import GROUP
from tallymq.cli.command import Run
from tallymq.proto import messaging_pb2 as messaging
from tallymq.proto.messaging_pb2_grpc import MessagingStub
from tests.cli.started import started
from tests.support.calls import calls_of
from tests.support.cli.outcome import Outcome, Tallymq
from tests.support.nodes import Cluster
from tests.support.waiting import wait_for

pytestmark = pytest.mark.long

BRIEFLY = ("--duration", "1s", "--warm-up", "0s", "--size", "100")


def topics(node: Tallymq) -> list[str]:
    return [item["name"] for item in node("topic", "list").data]


def test_it_publishes_the_reported_count_and_keeps_the_topic_on_request(node: Tallymq) -> None:
    ran = node("bench", "publish", *BRIEFLY, "--in-flight", "8", "--processes", "2", "--queues", "2", "--keep")
    assert ran.code == 0, ran.err
    found = ran.data
    queues = node("topic", "show", found["topic"]).data["queues"]
    stored = sum(queue["next_offset"] for queue in queues)
    (only,) = found["runs"]
    assert (len(queues), only["operations"], only["failed"], only["unsent"]) == (2, stored, 0, 0)
    assert sum(queue["record_bytes"] for queue in queues) >= 100 * stored
    assert 0 < found["p50_ms"] <= found["p99_ms"] <= found["max_ms"]
    assert (found["kind"], found["in_flight"], found["processes"], found["rate"]) == ("publish", 8, 2, None)
    assert found["clients"] is None
    assert "is kept" in ran.err
    assert node("topic", "delete", found["topic"], "--yes").code == 0


def test_clients_with_one_caller_each_share_no_frames(node: Tallymq, cluster: Cluster) -> None:
    before = calls_of(cluster.nodes)
    found = node("bench", "publish", *BRIEFLY, "--in-flight", "1", "--clients", "6").data
    assert (found["clients"], found["in_flight"]) == (6, 6)
    assert (calls_of(cluster.nodes) - before)["Produce.publish"] == found["runs"][0]["operations"]
    assert node("bench", "--clients", "201").code == node("bench", "--clients", "1", "--processes", "2").code == 2


def test_it_commits_at_a_rate_and_deletes_its_topic(node: Tallymq) -> None:
    before = topics(node)
    ran = node("bench", "transactions", *BRIEFLY, "--rate", "50", "--repeats", "2")
    assert ran.code == 0, ran.err
    found = ran.data
    for one in found["runs"]:
        # A busy machine ends the run late, and operations that were due by then count.
        seconds = one["operations"] / one["operations_per_s"]
        assert 49 <= one["operations"] + one["unsent"] <= 50 * seconds + 1
    assert found["rate"] == 50
    assert topics(node) == before
    assert node("transaction", "list", "--in-doubt", "--group", GROUP).data == []


def test_end_to_end_mode_receives_the_published_messages(node: Tallymq) -> None:
    before = topics(node)
    ran = node("bench", "end-to-end", *BRIEFLY, "--in-flight", "4")
    assert ran.code == 0, ran.err
    assert ran.data["runs"][0]["operations"] > 0
    assert topics(node) == before


@pytest.mark.soak
def test_text_output_has_one_line_per_run(bare_cli: Tallymq, cluster: Cluster) -> None:
    words = ("--server", cluster.addresses, "bench", "publish", *BRIEFLY, "--in-flight", "2", "--repeats", "3")
    ran = bare_cli(*words)
    assert ran.code == 0, ran.err
    lines = ran.out.splitlines()
    assert [line.split()[0] for line in lines] == ["RUN", "1", "2", "3", "median"]
    assert "P99 MS" in lines[0]


def test_ctrl_c_stops_it_and_deletes_its_topic(node: Tallymq, cluster: Cluster) -> None:
    before = topics(node)
    words = ("--server", cluster.addresses, "bench", "--duration", "1h", "--in-flight", "4")
    with started(*words, limit_s=120) as running:
        assert running.stderr is not None
        topic = running.stderr.readline().split()[-1].rstrip(".")
        assert topic in topics(node)
        running.send_signal(signal.SIGINT)
        out, err = running.communicate()
    assert (running.returncode, out, err) == (130, "", "Interrupted.\n")
    assert topics(node) == before


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
@pytest.mark.soak
def test_a_signal_stops_its_processes_and_deletes_its_topic(node: Tallymq, cluster: Cluster, number: int) -> None:
    before = topics(node)
    words = ("--server", cluster.addresses, "bench", "publish", "--rate", "1e-320", "--duration", "1h")
    children: list[psutil.Process] = []
    with started(*words, limit_s=120) as running:
        try:
            assert running.stderr is not None
            topic = running.stderr.readline().split()[-1].rstrip(".")
            wait_for(
                "the first message",
                lambda: any(one["next_offset"] for one in node("topic", "show", topic).data["queues"]),
            )
            children = psutil.Process(running.pid).children()
            running.send_signal(number)
            running.wait()
        finally:
            orphans = [child for child in children if child.is_running()]
            for orphan in orphans:
                orphan.kill()
        out, err = running.communicate()
    assert (len(children), orphans) == (1, [])
    assert (running.returncode, out, err) == (130, "", "Interrupted.\n")
    assert topics(node) == before


def test_what_a_load_left_in_doubt_is_rolled_back_with_its_topic(node: Tallymq, cluster: Cluster) -> None:
    topic = f"t-{secrets.token_hex(4)}"
    other = f"t-{secrets.token_hex(4)}"
    with grpc.insecure_channel(cluster.addresses) as channel:
        for number, name in enumerate((topic, other)):
            assert node("topic", "create", name).code == 0
            record = messaging.Record(body=b"x")
            header = messaging.BatchHeader(topic=name, record_lengths=[record.ByteSize()])
            request = messaging.PrepareRequest(
                identity=messaging.FrameIdentity(instance=secrets.randbits(64) or 1, sequence=number),
                producer_group=GROUP,
                batches=[messaging.Batch(header=header, records=messaging.RecordBatch(records=[record]))],
                check_after_ms=3_600_000,
            )
            MessagingStub(channel).Prepare(request, timeout=60)
    run = Run()
    run.settings["server"] = (cluster.addresses,)
    try:
        assert _deleted(run, topic)
    finally:
        run.close()
    assert topic not in topics(node)
    (left,) = node("transaction", "list", "--in-doubt", "--group", GROUP).data
    assert left["topic"] == other, "transactions on other topics are left alone"


@pytest.mark.parametrize(
    ("words", "said"),
    [
        (("end-to-end", "--processes", "2"), "one process"),
        (("--in-flight", "2", "--processes", "3"), "cannot be less"),
        (("--duration", "2h"), "--duration"),
        (("--size", "2MiB"), "between 16 bytes and 1MiB"),
        (("--rate", "0"), "--rate"),
        (("--rate", "nan"), "--rate"),
        (("--rate", "inf"), "--rate"),
        (("--rate", "5e-324", "--processes", "2", *BRIEFLY), "--rate"),
    ],
)
def test_what_cannot_be_measured_is_a_usage_error(node: Tallymq, words: tuple[str, ...], said: str) -> None:
    ran = node("bench", *words)
    assert (ran.code, ran.out) == (2, "")
    assert said in ran.error["message"]


def test_an_unreachable_server_gives_no_measurement(bare_cli: Tallymq) -> None:
    ran = bare_cli("--server", "127.0.0.1:1", "-o", "json", "bench")
    assert (ran.code, ran.error["name"]) == (5, "UNAVAILABLE")


def test_it_says_what_is_missing_before_it_makes_a_topic(node: Tallymq, cluster: Cluster) -> None:
    before = topics(node)
    code = "import sys; sys.modules['hdrh'] = None; from tallymq.cli import main; main(sys.argv[1:])"
    command = (sys.executable, "-P", "-c", code, "--server", cluster.addresses, "bench")
    ran = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False, stdin=subprocess.DEVNULL)
    assert (ran.returncode, ran.stdout) == (1, "")
    assert "pip install 'hdrhistogram'" in ran.stderr
    assert topics(node) == before


@pytest.mark.soak
def test_a_node_that_dies_is_reported(bare_cli: Tallymq, tmp_path: Path) -> None:
    with Cluster.create(tmp_path, node_count=1) as mortal:
        mortal.start()
        words = ("--server", mortal.addresses, "--timeout", "1s", "bench", "--duration", "1h", "--in-flight", "100")
        with started(*words, "-o", "json", limit_s=120) as running:
            assert running.stderr is not None
            said = running.stderr.readline()
            mortal.nodes[0].kill()
            out, err = running.communicate()
    assert (running.returncode, out) == (5, ""), err
    assert "was not deleted" in err
    assert said.split()[-1].rstrip(".") in err


@pytest.mark.soak
def test_its_result_and_the_running_node_can_be_planned_with(node: Tallymq, tmp_path: Path) -> None:
    def measured() -> Outcome | None:
        # A node that stalls for seconds misses the short timeout of its report.
        ran = node("bench", "publish", *BRIEFLY, "--in-flight", "8")
        return ran if ran.code == 0 and ran.data["server_cpu_us"] else None

    ran = wait_for("a result with the node's figures", measured, 120)
    assert (ran.data["nodes"], ran.data["replicas"]) == (1, 1)
    (tmp_path / "bench.json").write_text(ran.out)
    workload = ("--rate", "10", "--kind", "publish", "--size", "100", "--groups", "0")
    planned = node("plan", "--bench", str(tmp_path / "bench.json"), *workload).data
    # Two followers together cost as much as their leader.
    assert planned["plan"]["cpu_us"] == pytest.approx(2 * ran.data["server_cpu_us"], abs=0.1)

    def sampled() -> dict | None:
        ran = node("plan")
        return ran.data["trend"][0] if ran.code == 0 and ran.data["trend"][0]["history_ms"] else None

    trend = wait_for("the node's first sample", sampled, 120, pause_s=0.5)
    assert (trend["node"], trend["free_bytes"] > 0, trend["cpu_cores"] is None) == ("node-1", True, False)
