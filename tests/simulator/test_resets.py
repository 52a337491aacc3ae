"""Resets in the simulator."""

from dataclasses import replace

import pytest

from tests.simulator.shape import SECOND_US, Fault
from tests.simulator.world import World
from tests.support.simulation import SHORT
from tests.workloads.history import Reset


@pytest.mark.long
def test_resets_happen_once_while_consumers_run_and_nodes_die() -> None:
    faults = [
        Fault((5 + 5 * at) * SECOND_US, "kill", (name, *"abc".replace(name, "")), SECOND_US)
        for at, name in enumerate("abcabc")
    ]
    world = World(2, replace(SHORT, chaos_us=40 * SECOND_US, producers=2, resets=True), faults)
    world.run()
    assert len({event.began_us for event in world.history if isinstance(event, Reset)}) >= 3
