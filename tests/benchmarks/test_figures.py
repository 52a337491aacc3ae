"""`make figures`: each part from its command to its tables, and what happens when one fails."""

import json
import sys
from dataclasses import replace
from pathlib import Path

import pytest

from benchmarks.figures import __main__ as program
from benchmarks.figures import tables
from benchmarks.figures.parts import PARTS
from tests.compatibility.releases import python_environment

NEEDS = {
    "transfers": ["postgres"],
    "paced": ["postgres"],
    "libraries": ["postgres", "go", "java", "npm"],
    "relay": ["postgres", "go", "java", "npm"],
    "clients": ["go"],
    "topics": ["postgres", "go", "java", "npm"],
    "keys": ["postgres", "go", "java", "npm", "root"],
    "failover": [],
    "nats": ["go"],
    "rocketmq": ["java", "root"],
}


@pytest.fixture
def figures(monkeypatch: pytest.MonkeyPatch, tmp_path: Path):
    """Runs the command with one result file, and returns its exit code."""
    monkeypatch.setenv("PYTHONPATH", python_environment({})["PYTHONPATH"])

    def run(*words: str) -> int:
        monkeypatch.setattr(sys, "argv", ["figures", "--file", str(tmp_path / "figures.json"), *words])
        return program.main()

    return run


@pytest.mark.soak
@pytest.mark.parametrize(
    "name",
    [pytest.param(name, marks=[getattr(pytest.mark, f"needs_{need}") for need in NEEDS[name]]) for name in PARTS],
)
def test_a_part_is_measured_and_printed_again_from_the_file(figures, capsys, name: str) -> None:
    assert figures("--quick", "--only", name) == 0
    measured = capsys.readouterr().out

    figures("--print")

    assert capsys.readouterr().out == measured
    section = measured.split(f"## {name}\n")[1].split("\n## ")[0]
    assert len(tables.read_table(section.split("\n\n")[1].splitlines())) >= 2


@pytest.mark.soak
def test_a_failed_part_stops_and_erases_no_other(figures, monkeypatch, tmp_path: Path) -> None:
    def fail() -> None:
        raise RuntimeError("no compiler")

    monkeypatch.setitem(PARTS, "paced", replace(PARTS["paced"], quick_options="--no-such-option"))
    monkeypatch.setitem(PARTS, "nats", replace(PARTS["nats"], installs=(fail,)))

    assert figures("--quick", "--only", "paced", "failover") == 1
    assert figures("--quick", "--only", "nats") == 1

    results = json.loads((tmp_path / "figures.json").read_text(encoding="utf-8"))
    assert {name: result.get("failure") for name, result in results.items()} == {
        "paced": "the benchmark ended with 2",
        "failover": None,
        "nats": "its programs could not be installed",
    }


def test_the_relay_is_compared_with_half_messages_round_by_round() -> None:
    lines = []
    for heading in ("transfers/s from 1", "transfers/s"):
        lines += [f"| client | {heading} |", "| --- | --- |"]
        for library in tables.RELAY_LIBRARIES:
            lines += [f"| {library} | 200 (100, 200, 400) |", f"| {library}, relay | 1000 (1000, 400, 1200) |"]
        lines.append("")

    printed = tables.relay(lines).splitlines()

    assert printed[2:4] == ["| Go | 1 | 1,000 | 3.0 |", "| Go | 16 | 1,000 | 3.0 |"]


def test_the_leaders_limit_comes_from_the_busiest_node_of_each_round() -> None:
    usual = {"operations_per_s": 9_000, "p50_ms": 1, "p99_ms": 2, "cpu_us_client": 70, "others_cores": 0, "rival": None}
    rounds = ([40, 10, 10], [10, 50, 10], [10, 10, 60])
    repeats = [{**usual, "key": key, "cpu_us_servers": own} for own in rounds for key in (*tables.CLIENTS, "handler")]

    printed = tables.clients(repeats)

    assert "| 128 Go clients | 70 | 70 | 50 | 20,000 |" in printed.splitlines()
