"""`make bench` from its command line to its JSON, briefly, with every kind of load generator."""

import argparse
import json
import os
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

import pytest

from benchmarks.compiled import BUILD
from benchmarks.library import messages
from benchmarks.works import GO_PIPELINED
from tallymq import Tally
from tests.compatibility.releases import VERSION_0_11
from tests.support.nodes import Cluster
from tests.support.releases import FIRST_RELEASE
from tests.support.toolchains import go

ROOT = Path(__file__).resolve().parents[2]

pytestmark = pytest.mark.soak


def bench(tmp_path: Path, *words: str) -> list[dict[str, object]]:
    """The rows that a short run saved."""
    out = tmp_path / "run.json"
    command = (sys.executable, "-m", "benchmarks", "--repeats", "1", "--seconds", "1", "--warm-up-s", "0.2", *words)
    ran = subprocess.run(
        (*command, "--idle-s", "1", "--out", str(out)), cwd=ROOT, env={**os.environ, "PYTHONPATH": str(ROOT)},
        capture_output=True, text=True, timeout=660, check=False, stdin=subprocess.DEVNULL,
    )  # fmt: skip
    assert ran.returncode == 0, ran.stdout + ran.stderr
    rows: list[dict[str, object]] = json.loads(out.read_text(encoding="utf-8"))["rows"]
    return rows


def test_each_kind_of_row_reports_its_figures(tmp_path: Path) -> None:
    words = ("--only", "one,sdk,half,consume,idle,start", "--consumed", "50000")
    rows = {row["key"]: row for row in bench(tmp_path, *words)}
    assert list(rows) == ["half", "sdk", "consume", "idle", "one", "start"]
    for key in ("half", "sdk", "consume", "one"):
        assert float(str(rows[key]["operations_per_s"])) > 0, key
        assert len(str(rows[key]["cpu_us_servers"]).split(",")) == 3, key
    bodies_mb_per_s = float(str(rows["consume"]["operations_per_s"])) * 1024 / 1e6
    assert rows["consume"]["mb_per_s"] == pytest.approx(bodies_mb_per_s, abs=0.02), "bodies alone count"
    assert len(list(rows["one"]["baseline"])) == 1  # type: ignore[call-overload]
    assert {"node-1 RSS MB", "node-3 CPU %"} <= set(dict(rows["idle"]["facts"]))  # type: ignore[call-overload]
    assert set(dict(rows["start"]["facts"])) == {"new, s", "again, s", "new, longest, s"}  # type: ignore[call-overload]


def test_lone_messages_report_the_cpu_of_all_nodes(tmp_path: Path) -> None:
    rows = bench(tmp_path, "--only", "lone*")
    assert [row["key"] for row in rows] == ["lone", "lone-half"]
    for row in rows:
        assert row["facts"]["nodes CPU us"] == round(sum(row["cpu_us_servers"])) > 0
        assert row["p50_ms"] > 0


def test_messages_are_followed_from_end_to_end_more_than_once(tmp_path: Path) -> None:
    (row,) = bench(tmp_path, "--only", "end-to-end", "--repeats", "2")
    repeats: list[dict[str, object]] = row["repeats"]  # type: ignore[assignment]
    assert len(repeats) == 2
    for one in repeats:
        assert float(str(one["p99_ms"])) >= float(str(one["p50_ms"])) > 0


@pytest.mark.needs_go
def test_the_generator_in_go_is_built_and_offers_unary_calls(tmp_path: Path) -> None:
    rows = bench(tmp_path, "--only", "unary,simple,forwarded")
    assert [row["key"] for row in rows] == ["unary", "simple", "forwarded"]
    for row in rows:
        assert float(str(row["operations_per_s"])) > 0
        assert float(str(row["p99_ms"])) >= float(str(row["p50_ms"])) > 0
    assert "p50 added per forwarded call, ms" in str(rows[2]["facts"])


@pytest.mark.needs_go
@pytest.mark.needs_postgres
def test_the_go_library_is_measured(tmp_path: Path) -> None:
    """The rivals for messages are left out, because they would have to be downloaded."""
    (transfers,) = bench(tmp_path, "--only", "go-transfers")
    assert transfers["facts"]["rate / rival"] > 0
    rows = bench(tmp_path, "--only", "go-small-alone,go-publish", "--no-baseline")
    assert [len(row["cpu_us_servers"]) for row in rows] == [1, 3]
    settings = go(ROOT, "version", "-m", "build/bench/load")
    assert "-race" not in settings
    assert "-gcflags" not in settings
    for row in rows:
        assert min(row["facts"][name] for name in ("client's peak MB", "nodes CPU us")) > 0


@pytest.mark.needs_go
def test_the_generator_passes_its_check_with_and_without_consumers(tmp_path: Path) -> None:
    rows = bench(tmp_path, "--only", "go-pipelined,go-consumed", "--no-baseline")
    assert [row["operations_per_s"] > 0 for row in rows] == [True, True]


@pytest.mark.needs_go
def test_the_generator_fails_if_the_topic_has_a_wrong_message(cluster: Cluster, capfd: pytest.CaptureFixture) -> None:
    cluster.create_topic("spoiled", queue_count=1)
    rolled_back = 63
    with Tally(cluster.url) as tally:
        tally.publish("spoiled", rolled_back.to_bytes(8))
    work = replace(GO_PIPELINED, body_bytes=8, in_flight=512)
    options = argparse.Namespace(seconds=0.1, warm_up_s=0.1, build=BUILD)

    with pytest.raises(RuntimeError, match="the load generator ended with 1"):
        messages.measure(cluster, work, "spoiled", options)

    assert "transaction 63 was rolled back" in capfd.readouterr().err


@pytest.mark.needs_postgres
def test_transfers_are_measured_beside_an_outbox_table(tmp_path: Path) -> None:
    rows = bench(tmp_path, "--only", "transfers-async-1,outbox-group-hot")
    assert len(rows) == 2
    for row in rows:
        assert min(row["facts"][name] for name in ("rate / outbox", "Raft entries", "grouped outbox, transfers/s")) > 0


@pytest.mark.needs_go
@pytest.mark.needs_postgres
@pytest.mark.needs_release
@pytest.mark.parametrize("key", ["go-publish-1", "sdk-processes", "transfers-processes"])
def test_a_row_alternates_with_an_earlier_commit(tmp_path: Path, key: str) -> None:
    (row,) = bench(tmp_path, "--only", key, "--before", VERSION_0_11, "--timeout-s", "60")
    assert [run["operations_per_s"] > 0 for run in (*row["repeats"], *row["baseline"])] == [True, True]


@pytest.mark.needs_release
def test_the_sdk_of_an_earlier_commit_is_measured(tmp_path: Path) -> None:
    rows = bench(tmp_path, "--only", "sdk,handler", "--commit", FIRST_RELEASE)
    assert [row["operations_per_s"] > 0 for row in rows] == [True, True]
