"""Redrives hold in the simulator, and the checker notices when they do not."""

from dataclasses import replace

import pytest

from tallymq.txn.consumption import dead_letter, redrive, skipping
from tests.simulator.run import run_with
from tests.simulator.shape import SECOND_US, Shape, draw_faults
from tests.simulator.world import World

pytestmark = pytest.mark.long
SHAPE = Shape(chaos_us=20 * SECOND_US, producers=1, consumers=2, think_us=600_000, topics=1, redrives=True)


def test_dead_letters_are_requeued_once_while_nodes_fail():
    world = World(3, SHAPE, draw_faults(3, SHAPE))
    world.run()
    assert world.redrivers[0].ledger.redriven >= 5


@pytest.mark.soak
def test_compacted_dead_letters_are_requeued_intact_while_nodes_fail(monkeypatch):
    compacted, spans_of, shape = [], dead_letter.spans_of, replace(SHAPE, compacts=True)
    monkeypatch.setattr(dead_letter, "spans_of", lambda dead: compacted.append(dead) or spans_of(dead))
    # Which seeds compact a dead letter changes with the code.
    for seed in range(1, 5):
        World(seed, shape, draw_faults(seed, shape)).run()
    assert compacted


def test_a_message_that_is_requeued_twice_is_noticed(monkeypatch):
    append = redrive.append
    monkeypatch.setattr(redrive, "append", lambda *arguments: [append(*arguments) for _ in range(2)])
    assert run_with(1, SHAPE, []).violation.startswith("redrive: giving-up got")


def test_a_redrive_that_reaches_another_group_is_noticed(monkeypatch):
    window = skipping.Window
    monkeypatch.setattr(skipping, "Window", lambda start, size, skipped: window(start, size, 0))
    assert run_with(1, SHAPE, []).violation.startswith("redrive: bystander got")
