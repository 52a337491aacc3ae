"""The simulator's arguments. Those that would run no seed are rejected, since that would look like a success."""

import sys
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.simulator import __main__ as program
from tests.simulator.run import LEVELS, Report
from tests.simulator.world import Figures


@pytest.mark.parametrize(
    "word",
    ["--minutes=-1", "--minutes=0", "--minutes=nan", "--minutes=inf", "--processes=0", "--judge=-1", "--seeds=0"],
)
def test_an_invalid_number_is_rejected_by_name(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], word: str
) -> None:
    monkeypatch.setattr(sys, "argv", ["simulator", word])
    monkeypatch.setattr(program, "run_many", lambda *_: pytest.fail("seeds were run"))
    with pytest.raises(SystemExit) as left:
        program.main()
    assert left.value.code == 2
    assert f"error: {word.partition('=')[0]} " in capsys.readouterr().err


def test_a_run_ends_after_the_given_seeds_although_time_is_left(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    asked: list[tuple[int, str]] = []

    def run(seed: int, _models: None, level: str) -> Report:
        asked.append((seed, level))
        return Report(seed, Figures(*[0] * 8), level=level)

    monkeypatch.setattr(sys, "argv", ["simulator", "--first=7", "--seeds=2", "--minutes=60"])
    monkeypatch.setattr(program, "ProcessPoolExecutor", lambda *_, **__: ThreadPoolExecutor(1))
    monkeypatch.setattr(program, "run", run)
    assert program.main() == 0
    assert asked == [(seed, level) for seed in (7, 8) for level in LEVELS]
    assert "service level: 2 seeds" in capsys.readouterr().out
