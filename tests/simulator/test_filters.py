"""Filters hold in the simulator, and the checker notices when they do not."""

from dataclasses import replace

import pytest

from tallymq.proto.broker_logic import scanning
from tallymq.txn.consumption import lease
from tests.simulator import filters
from tests.simulator.run import run_with
from tests.simulator.shape import SECOND_US, Shape, draw_faults
from tests.simulator.world import World
from tests.workloads.history import Outcome, Selected, SetFilter

pytestmark = pytest.mark.long
SHAPE = Shape(chaos_us=20 * SECOND_US, producers=3, consumers=2, think_us=400_000, topics=1, filters=True)


def test_a_group_gets_what_matches_while_its_filter_changes_and_nodes_fail():
    world = World(3, SHAPE, draw_faults(3, SHAPE))
    world.run()
    assert sum(isinstance(each, SetFilter) and each.outcome is Outcome.OK for each in world.history) >= 1
    assert sum(isinstance(each, Selected) for each in world.history) >= 5


@pytest.mark.soak
def test_a_lease_under_an_old_filter_is_noticed(monkeypatch):
    monkeypatch.setattr(lease, "has_current_filter", lambda *_: True)
    assert any("filter-" in run_with(seed, SHAPE, []).violation for seed in range(8))


def test_a_skipped_match_is_noticed(monkeypatch):
    monkeypatch.setattr(scanning, "matcher_of", lambda _: lambda _record: False)
    monkeypatch.setattr(filters, "CHOICES", ("a",))
    assert "filter-lost" in run_with(1, replace(SHAPE, chaos_us=10 * SECOND_US), []).violation
