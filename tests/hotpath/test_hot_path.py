"""Compare the hot path's calls, instructions and steps with the baselines that `make hot-path` saved."""

from pathlib import Path

import pytest

from tests.hotpath import sizes, transfers
from tests.hotpath.instructions import count_instructions
from tests.hotpath.saved import CALLS, INSTRUCTIONS, SIZES, STEPS, WORSE_MAX, Saved
from tests.hotpath.work import WORKS, Work, run


@pytest.mark.long
@pytest.mark.parametrize("work", [pytest.param(work, id=work.name) for work in WORKS])
def test_the_hot_path_stays_close_to_its_baseline_of_calls(work: Work) -> None:
    lines, worse = CALLS.compare({work.name: run(work, count=True).calls})
    print("\n".join(lines))
    assert not worse, lines


@pytest.mark.long
@pytest.mark.parametrize("load", [pytest.param(load, id=load.name) for load in transfers.LOADS])
def test_a_transfer_stays_close_to_its_baseline_of_steps(load: transfers.Load) -> None:
    line, worse = STEPS.compare(load.name, transfers.run(load))
    print(line)
    assert not worse, line


@pytest.mark.soak
def test_nine_nodes_stay_close_to_their_baseline() -> None:
    line, worse = SIZES.compare(sizes.name_of(9), sizes.run(9))
    print(line)
    assert not worse, line


@pytest.mark.soak
@pytest.mark.needs_valgrind
def test_the_hot_path_stays_close_to_its_baseline_of_instructions() -> None:
    found = count_instructions(WORKS)
    lines, worse = INSTRUCTIONS.compare(found)
    print("\n".join(lines))
    assert not worse, lines
    assert all(found[name] > saved / 4 for name, saved in INSTRUCTIONS.read().items()), "the frames were not counted"


@pytest.mark.soak
def test_the_same_work_takes_the_same_calls() -> None:
    first, second = (run(WORKS[-1], count=True) for _ in range(2))
    assert first.by_function == second.by_function


def test_a_third_more_cost_is_distinguished_from_a_quarter_more(tmp_path: Path) -> None:
    saved = Saved(tmp_path / "saved.json", "calls")
    saved.save({"a": 300.0, "b": 300.0, "c": 300.0})
    lines, worse = saved.compare({"a": 300 * (WORSE_MAX + 0.03), "b": 300 * (WORSE_MAX - 0.05), "c": 100.0})
    assert worse == ["a"]
    assert [line.partition(":")[0] for line in lines] == ["a", "b", "c"]


@pytest.mark.parametrize("saved", [CALLS, INSTRUCTIONS], ids=["calls", "instructions"])
def test_a_workload_without_a_baseline_is_not_skipped(saved: Saved) -> None:
    assert saved.compare({"new": 1.0})[1] == ["new"]
    assert {work.name for work in WORKS} == set(saved.read())


@pytest.mark.long
def test_a_rejected_workload_stops_and_reports_it() -> None:
    with pytest.raises(AssertionError, match="refused"):
        run(Work("too large", "publish", 1, 5 << 20, 1, 1), count=False)
