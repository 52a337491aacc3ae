"""Synced records survive power cuts and kills in order. Unsynced records are never partly visible."""

import pytest

from tests.support.log_machine import LogMachine

pytestmark = pytest.mark.sample(1, rest="long")


@pytest.mark.parametrize("seed", range(60))
@pytest.mark.sample(20)
def test_synced_data_survives_power_cuts_and_nothing_is_invented(seed: int) -> None:
    machine = LogMachine(seed)
    for _ in range(5):
        for _ in range(machine.random.randint(1, 120)):
            machine.step()
        machine.crash(power=True)
    assert machine.crashes == 5


@pytest.mark.parametrize("seed", range(1000, 1015))
@pytest.mark.sample(3, rest="long")
def test_a_killed_process_loses_nothing_it_wrote(seed: int) -> None:
    machine = LogMachine(seed)
    for _ in range(4):
        for _ in range(machine.random.randint(1, 120)):
            machine.step()
        machine.write()
        machine.crash(power=False)
        assert not machine.since
    assert machine.crashes == 4
