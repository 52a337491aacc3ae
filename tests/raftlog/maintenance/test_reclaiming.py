"""Segment compaction frees only dead data and copies live bodies forward, across power cuts at any moment."""

import pytest

from tallymq.raftlog.maintenance import entry_locations
from tests.support.reclaim_machine import ReclaimMachine

pytestmark = pytest.mark.long

CUTS = {"freed": 0, "carried": 0, "skipped": 0, "gaps": 0}


@pytest.fixture(autouse=True)
def _short_pages(monkeypatch: pytest.MonkeyPatch) -> None:
    """Use short pages, so that a pass takes many of them and the first location moves."""
    monkeypatch.setattr(entry_locations, "SPAN", 5)


@pytest.mark.parametrize("seed", range(60))
@pytest.mark.sample(25)
def test_live_data_survives_power_cuts_during_reclamation(seed: int) -> None:
    machine = ReclaimMachine(seed)
    for _ in range(6):
        for _ in range(machine.random.randint(1, 200)):
            machine.step()
        machine.crash(power=machine.random.random() < 0.8)
    CUTS["freed"] += machine.freed
    CUTS["carried"] += machine.carried
    CUTS["skipped"] += machine.skipped
    CUTS["gaps"] += machine.gaps
    assert machine.crashes == 6


def test_the_power_cut_runs_free_and_copy_enough_data_to_be_meaningful() -> None:
    assert CUTS["gaps"] > 5
    assert CUTS["freed"] > 100
    assert CUTS["carried"] > 100_000
    assert CUTS["skipped"] > 1_000
