"""`make bench-compare` compares saved runs, and rejects any other input with a clear error."""

import json
import sys
from pathlib import Path

import pytest

from benchmarks import compare

RESULTS = Path(compare.__file__).parent / "results"
RUN = {"format": 2, "commit": "", "machine": {}, "rows": []}
ROW = {"name": "one", "operations_per_s": 1.0, "p99_ms": 1.0, "cpu_us": 1.0}


def compared(monkeypatch: pytest.MonkeyPatch, old: object, new: object) -> int:
    monkeypatch.setattr(sys, "argv", ["compare", str(old), str(new)])
    return compare.main()


@pytest.mark.parametrize(("old", "new"), [("", ""), ("old.json", ""), ("", "new.json")])
def test_without_two_files_it_says_how_it_is_used(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], old: str, new: str
) -> None:
    assert compared(monkeypatch, old, new) == 2
    assert capsys.readouterr().err.startswith("usage: make bench-compare")


@pytest.mark.parametrize(
    "run",
    [
        {"format": 2},
        {**RUN, "machine": [{}]},
        {**RUN, "rows": None},
        {**RUN, "rows": [{}]},
        {**RUN, "rows": [1]},
        {**RUN, "rows": [{"name": "one", "cpu_us": 1.0}]},
        {**RUN, "rows": [{**ROW, "p99_ms": "fast"}]},
        {**RUN, "rows": [{**ROW, "facts": [{}]}]},
        {**RUN, "rows": [{**ROW, "facts": {"new, s": None}}]},
    ],
)
def test_a_run_that_lacks_what_is_compared_is_refused(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], tmp_path: Path, run: object
) -> None:
    path = tmp_path / "run.json"
    path.write_text(json.dumps(run), encoding="utf-8")
    assert compared(monkeypatch, path, path) == 2
    said = capsys.readouterr()
    assert said.out == ""
    assert f"{path} is not a run" in said.err


def test_the_runs_that_are_kept_can_be_compared(monkeypatch: pytest.MonkeyPatch) -> None:
    assert {compared(monkeypatch, path, path) for path in RESULTS.glob("*.json")} == {0}
