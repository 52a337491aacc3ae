"""Selecting rows by key, the median of each figure, and reading and comparing saved runs of both formats."""

import argparse
import asyncio
import io
import json
import tempfile
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import fields
from pathlib import Path
from typing import Any

import grpc
import psutil
import pytest
from rich.console import Console

from benchmarks import consuming, flames, report
from benchmarks.consuming import Subscription, wait_for_all
from benchmarks.measure import Figures, figures_of, medians
from benchmarks.runs import Repeat, Row, Runs
from benchmarks.sampling import Sample, Use, Used
from benchmarks.works import WORKS, Work, choose
from tallymq.proto import frames_pb2, messaging_pb2
from tests.support.nodes import Cluster

pytestmark = pytest.mark.long

FIRST_FORMAT = {
    "format": 1,
    "commit": "2ca159cdcc72",
    "machine": {"cores": 2},
    "rows": [{"name": WORKS[0].name, "operations_per_s": 194_577.8, "p99_ms": 51.578, "cpu_us": 9.13}],
}
SUMMARY = {"operations": 1000, "body_bytes": 1_000_000, "seconds": 2.0, "client_cpu_s": 0.5}


def used(cpu_s: float = 1.0, busy_s: float = 3.0) -> Used:
    """Return the resource usage of three nodes over two seconds."""
    first = Sample(10.0, 50.0, (Use(1.0, 0, {1: 0}, 0),) * 3)
    last = Sample(12.0, 50.0 + busy_s, (Use(1.0 + cpu_s / 2, 1_500_000, {1: 150, 2: 50}, 90_000_000),) * 3)
    return Used.between(first, last)


def figures(rate: float = 500.0, **changed: Any) -> Figures:
    """Return the figures of an undisturbed run at `rate` operations per second."""
    summary = {**SUMMARY, "operations": rate * 2, "latencies_us": [[4000, int(rate)], [6000, int(rate)]]}
    found = figures_of("work", [summary], used(busy_s=2.0), closed=True, load_average=1.0)
    for name, value in changed.items():
        setattr(found, name, value)
    return found


def test_figures_are_reported_per_operation_and_per_node() -> None:
    found = figures_of("work", [{**SUMMARY, "latencies_us": [[4000, 1000]]}], used(), closed=True, load_average=1.0)
    assert (found.operations_per_s, found.mb_per_s) == (500.0, 0.5)
    assert (found.cpu_us, found.cpu_us_client, found.cpu_us_servers) == (2000.0, 500.0, [500.0] * 3)
    assert (found.written, found.switches, found.rss_mb) == ([1.5] * 3, [0.2] * 3, [90.0] * 3)
    # Of three busy core-seconds in two seconds, the nodes and the client used two.
    assert found.others_cores == 0.5


def test_a_percentile_never_exceeds_the_measured_values() -> None:
    summary = {**SUMMARY, "latencies_us": [[1_000, 980], [100_000, 20]]}
    found = figures_of("work", [summary], used(), closed=True, load_average=1.0)
    assert found.p50_ms > found.p50_seen_ms
    assert found.p99_ms == found.p99_seen_ms > 99.5


def test_a_nodes_disk_writes_and_cpu_time_are_measured() -> None:
    process = psutil.Process()
    before = Use.of(process)
    # The temporary directory may be in memory, where writes are not counted.
    with tempfile.TemporaryFile(dir="/var/tmp") as file:
        file.write(bytes(1 << 20))
    after = Use.of(process)
    assert after.written_bytes - before.written_bytes >= 1 << 20
    assert after.cpu_s >= before.cpu_s
    assert after.rss_bytes > 0


def test_context_switches_are_those_of_every_thread() -> None:
    both = threading.Barrier(2, timeout=60)

    def meet(times: int) -> None:
        for _ in range(times):
            both.wait()

    before = Use.of(psutil.Process())
    with ThreadPoolExecutor(2) as others:
        list(others.map(meet, [200, 200]))
        assert Use.of(psutil.Process()).switches_since(before) >= 100


def test_figures_are_medians_and_the_spread_is_that_of_the_rate() -> None:
    rates = [400.0, 500.0, 600.0]
    found = medians([figures(rate, p99_ms=p99) for rate, p99 in zip(rates, [9.0, 3.0, 5.0], strict=True)])
    assert (found.operations_per_s, found.p99_ms, found.spread) == (500.0, 5.0, 0.4)
    assert len(found.cpu_us_servers) == 3


def test_the_medians_include_the_leader_when_each_run_has_another() -> None:
    runs = [[90.0, 10.0, 10.0], [10.0, 70.0, 10.0], [10.0, 10.0, 80.0]]
    assert medians([figures(cpu_us_servers=run) for run in runs]).cpu_us_servers == [10.0, 10.0, 80.0]


def test_rows_are_selected_by_key_and_long_ones_only_explicitly() -> None:
    assert len({work.key for work in WORKS}) == len(WORKS)
    assert [work.key for work in choose("sdk, small")] == ["small", "sdk"]
    assert [work.key for work in choose("transfers*-128")] == ["transfers-128", "transfers-async-128"]
    assert "backlog-10m" not in [work.key for work in choose("")]
    assert [work.key for work in choose("backlog-10m")] == ["backlog-10m"]
    with pytest.raises(ValueError, match="no such work: nothing"):
        choose("small,nothing")


def test_throughput_is_a_fraction_of_the_baseline_measured_beside_it() -> None:
    row = Row(
        WORKS[0], [figures(rate) for rate in (100.0, 300.0, 90.0)], [figures(rate) for rate in (200.0, 400.0, 300.0)]
    )
    assert row.ratio == 0.5
    assert Row(WORKS[0]).ratio == 0.0


def test_a_pair_that_other_work_disturbed_gives_no_ratio() -> None:
    console = Console(file=io.StringIO(), width=250)
    disturbed = figures(100.0, others_cores=0.3)
    row = Row(WORKS[0], [figures(100.0), figures(100.0), disturbed], [figures(400.0), disturbed, figures(100.0)])
    assert row.ratio == 0.25
    report.print_table([row, Row(WORKS[1], [figures()], [disturbed])], console)
    assert "0.250 of the baseline's rate, run right after it (1 of 3 pairs undisturbed)" in printed(console)
    assert f"{WORKS[1].name}: no ratio to the baseline" in printed(console)


def test_a_failing_row_is_reported_and_the_others_still_run(tmp_path: Path) -> None:
    console = Console(file=io.StringIO(), width=250)
    runs = Runs(tmp_path, argparse.Namespace(repeats=1), console)

    def fail(_work: Work) -> Row:
        raise RuntimeError("a leader changed")

    row = runs._tried(WORKS[0], fail)
    assert (row.failure, row.figures) == ("a leader changed", None)
    assert "a leader changed" in printed(console)
    saved = report.as_json([row], {})["rows"]
    assert json.loads(json.dumps(saved))[0]["failure"] == "a leader changed"
    report.print_table([row], console)


def test_a_run_in_which_a_leader_changed_is_done_again(tmp_path: Path) -> None:
    console = Console(file=io.StringIO(), width=250)
    runs, found = Runs(tmp_path, argparse.Namespace(), console), iter([RuntimeError("NOT_LEADER"), figures()])

    def run() -> Figures:
        one = next(found)
        if isinstance(one, RuntimeError):
            raise one
        return one

    # There is no node to ask for the leaders.
    cluster = Cluster([])
    cluster.wait_balanced = dict  # type: ignore[method-assign]
    row = runs._tried(WORKS[0], lambda work: Row(work, [runs._until_it_works(cluster, run)]))
    assert (row.repeats[0].operations_per_s, row.failed_runs) == (500.0, ["NOT_LEADER"])
    assert "again: NOT_LEADER" in printed(console)
    with pytest.raises(RuntimeError, match="for ever"):
        runs._until_it_works(cluster, failing)


class Noted(Runs):
    """A fake that starts no nodes, and records which nodes and topic each load would have used."""

    def __init__(self, folder: Path, repeats: int, extra_repeats: int = 0) -> None:
        options = argparse.Namespace(repeats=repeats, extra_repeats=extra_repeats, queues=4, no_baseline=True)
        super().__init__(folder, options, Console(file=io.StringIO()))
        self.loads: list[tuple[str, int, str]] = []
        self.rates = iter([100.0, 900.0, 200.0])
        self.others_cores = iter(list[float]())
        self.clusters = 0

    @contextmanager
    def _cluster(self, tls: bool = True, shards: int = 4) -> Iterator[Cluster]:
        self.clusters += 1
        cluster = Cluster([])
        cluster.create_topic = lambda *_, **__: None
        cluster.wait_balanced = dict  # type: ignore[method-assign]
        yield cluster

    def _fill(self, cluster: Cluster, work: Work, topic: str) -> float:
        self.loads.append(("fill", self.clusters, topic))
        return 0.0

    def _load_once(self, cluster: Cluster, work: Work, topic: str) -> Figures:
        self.loads.append((work.key, self.clusters, topic))
        return figures(next(self.rates, 500.0), others_cores=next(self.others_cores, 0.0))


@pytest.mark.parametrize(
    ("extra_repeats", "others_cores", "counted", "left_out"),
    [
        (0, [0.0, 0.3], [100.0, 900.0], []),
        (5, [0.0, 0.1], [100.0, 900.0], []),
        (5, [0.0, 0.3, 0.1], [100.0, 200.0], [900.0]),
        (2, [0.5, 0.2, 0.4, 0.3], [900.0, 500.0], [100.0, 200.0]),
    ],
)
def test_extra_repeats_replace_the_most_disturbed_whatever_their_results(
    tmp_path: Path, extra_repeats: int, others_cores: list[float], counted: list[float], left_out: list[float]
) -> None:
    runs = Noted(tmp_path, 2, extra_repeats)
    runs.others_cores = iter(others_cores)
    (row,) = runs.rows(choose("publish"))
    saved: Any = row.to_json()
    assert [one["operations_per_s"] for one in saved["repeats"]] == counted
    assert [one["product"]["operations_per_s"] for one in saved["left_out"]] == left_out


def test_a_disturbed_baseline_or_a_failed_extra_repeat_discards_no_valid_run(tmp_path: Path) -> None:
    sound, slowed = figures(100.0), figures(60.0, others_cores=0.4)
    made = [Repeat(sound, figures(200.0, others_cores=0.5)), Repeat(slowed, figures(400.0))]

    class Pairs(Noted):
        def _once(self, cluster: Cluster, work: Work, topic: str) -> Repeat:
            if not made:
                raise TimeoutError("no leader")
            return made.pop(0)

    (row,) = Pairs(tmp_path, 1, extra_repeats=5).rows(choose("large"))
    assert (row.failure, row.repeats, len(row.baseline)) == ("", [sound], 1)
    assert row.facts["quietest_baseline_per_s"] == 400.0
    assert row.to_json()["failed_runs"] == ["no leader"]
    assert {"disturbed repeats left out: 1", "runs that failed: 1"} <= set(report.facts_of(row))


def test_flame_graph_options_are_valid_for_a_run(tmp_path: Path) -> None:
    runs = Noted(tmp_path, repeats=1)
    runs.options = flames.parse([])
    assert [len(row.repeats) for row in runs.rows(choose("small,half,backlog"))] == [1, 1, 1]


def test_each_load_gets_its_own_topic_unless_it_measures_stored_data(tmp_path: Path) -> None:
    runs = Noted(tmp_path, repeats=2)
    assert [row.failure for row in runs.rows(choose("end-to-end,consume"))] == ["", ""]
    topics = [topic for _, _, topic in runs.loads]
    assert topics == ["bench-1-consume"] * 3 + ["bench-2-end-to-end", "bench-3-end-to-end"]
    assert runs.clusters == 2


@pytest.mark.parametrize(
    ("key", "clusters"), [("backlog", [1, 2, 3, 3, 3]), ("queues", [1, 2, 3, 3]), ("shards", [1, 2, 3, 3])]
)
def test_a_cost_is_compared_with_fresh_nodes_for_each_repeat(tmp_path: Path, key: str, clusters: list[int]) -> None:
    runs = Noted(tmp_path, repeats=2)
    (row,) = runs.rows(choose(key))
    assert {"usual_cpu_us", "usual_per_s", "cost"} <= set(row.facts)
    assert [cluster for _, cluster, _ in runs.loads] == clusters
    assert len({topic for _, _, topic in runs.loads}) == 3


@pytest.mark.parametrize(("keys", "loads"), [("large,half", 6), ("half", 6)])
def test_half_the_rate_is_half_of_the_median(tmp_path: Path, keys: str, loads: int) -> None:
    runs = Noted(tmp_path, repeats=3)
    row = list(runs.rows(choose(keys)))[-1]
    assert (row.facts["closed_loop_per_s"], row.work.rate) == (200.0, 100.0 / 256)
    assert len(runs.loads) == loads


def failing() -> Figures:
    raise RuntimeError("for ever")


def printed(console: Console) -> str:
    assert isinstance(console.file, io.StringIO)
    return console.file.getvalue()


def test_a_saved_run_is_read_again_and_compared(tmp_path: Path) -> None:
    console = Console(file=io.StringIO(), width=250)
    runs = []
    for name, rate in (("old", 500.0), ("new", 600.0)):
        rows = [Row(WORKS[0], [figures(rate)], [figures(2 * rate)]), Row(WORKS[-1], facts={"new, s": rate / 100})]
        report.save(report.as_json(rows, {"repeats": 1}), tmp_path / f"{name}.json")
        runs.append(report.load(tmp_path / f"{name}.json"))
    saved = runs[0]["rows"][0]
    assert {each.name for each in fields(Figures)} <= set(saved) | {"histogram"}
    assert (saved["ratio_to_baseline"], saved["repeats"][0]["operations_per_s"]) == (0.5, 500.0)
    assert {"cores", "processor", "system", "memory_mb"} == set(runs[0]["machine"])
    report.print_comparison(*runs, console)
    assert "500.0 -> 600.0" in printed(console)
    assert "+20 %" in printed(console)
    assert "new, s 5 -> 6" in printed(console)


def test_a_run_of_the_first_format_is_compared_with_one_of_this(tmp_path: Path) -> None:
    console = Console(file=io.StringIO(), width=250)
    (tmp_path / "old").write_text(json.dumps(FIRST_FORMAT), encoding="utf-8")
    old = report.load(tmp_path / "old")
    report.save(report.as_json([Row(WORKS[0], [figures(old["rows"][0]["operations_per_s"])])], {}), tmp_path / "new")
    report.print_comparison(old, report.load(tmp_path / "new"), console)
    assert WORKS[0].name in printed(console)
    assert "+0 %" in printed(console)


@pytest.mark.parametrize("content", ["[]", json.dumps({"format": 3}), "{}"])
def test_a_file_that_is_not_a_run_is_rejected(tmp_path: Path, content: str) -> None:
    (tmp_path / "run.json").write_text(content, encoding="utf-8")
    with pytest.raises(ValueError, match="not a run"):
        report.load(tmp_path / "run.json")


def test_cpu_use_by_other_processes_is_flagged() -> None:
    console = Console(file=io.StringIO(), width=250)
    rows = [Row(WORKS[0], [figures(others_cores=0.05)]), Row(WORKS[1], [figures(others_cores=0.3)])]
    report.print_table(rows, console)
    assert "0.30 !" in printed(console)
    assert "0.05 !" not in printed(console)


class Stream:
    """A fake channel and subscribe stream that returns the given replies and records the requests."""

    def __init__(self, replies: list[frames_pb2.SubscribeReply]) -> None:
        self.replies = iter(replies)
        self.written: list[messaging_pb2.SubscribeRequest] = []

    def stream_stream(self, _path: str) -> Callable[[], Stream]:
        return lambda: self

    async def read(self) -> object:
        return next((reply.SerializeToString() for reply in self.replies), grpc.aio.EOF)

    async def write(self, request: bytes) -> None:
        self.written.append(messaging_pb2.SubscribeRequest.FromString(request))

    def cancel(self) -> None:
        """There is nothing to cancel."""

    async def close(self) -> None:
        """There is nothing to close."""


def test_deliveries_during_an_acknowledgement_are_acknowledged_together(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def delivery(queue: int, offset: int) -> frames_pb2.SubscribeReply:
        return frames_pb2.SubscribeReply(delivery=frames_pb2.Delivery(queue=queue, first_offset=offset, count=1))

    def answer(queue: int) -> frames_pb2.SubscribeReply:
        return frames_pb2.SubscribeReply(correlation=queue, lease=messaging_pb2.LeaseReply())

    stream = Stream([*(delivery(0, offset) for offset in range(3)), delivery(1, 0), answer(0), answer(1), answer(0)])

    async def read() -> list[bool]:
        subscription = Subscription("127.0.0.1:1", "topic", "group", earliest=True)
        settled = [subscription.is_settled async for _ in subscription.replies()]
        await subscription.close()
        return settled

    monkeypatch.setattr(consuming, "open_channel", lambda _address: stream)
    assert asyncio.run(read()) == [False] * 6 + [True]
    said = [[(each.queue, each.first_offset) for each in request.acknowledge.ranges] for request in stream.written]
    assert said == [[(0, 0)], [(1, 0)], [(0, 1), (0, 2)]]


def test_a_run_whose_reader_ended_early_is_incomplete() -> None:
    counts = iter(range(20))

    async def wait() -> None:
        readers = [asyncio.create_task(asyncio.sleep(0)), asyncio.create_task(asyncio.sleep(60))]
        try:
            await wait_for_all(readers, asyncio.Event(), lambda: f"{next(counts)} of 30 came")
        finally:
            readers[1].cancel()

    with pytest.raises(TimeoutError):
        asyncio.run(wait())


def test_a_run_is_aborted_when_it_stalls_but_not_when_it_is_slow() -> None:
    counts = iter([*range(20), 19])

    async def wait() -> None:
        await wait_for_all([], asyncio.Event(), lambda: f"{next(counts)} of 30 came", still_s=0.001)

    with pytest.raises(TimeoutError, match=r"^19 of 30 came$"):
        asyncio.run(wait())
