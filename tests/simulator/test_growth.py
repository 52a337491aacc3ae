"""Topics keep their promises while they grow under faults, and the checker notices when they do not."""

from contextlib import nullcontext
from dataclasses import replace

import pytest

from tallymq.txn.consumption import growth
from tests.simulator.corruption import stored_range
from tests.simulator.handle import Handle
from tests.simulator.run import run_with
from tests.simulator.shape import SECOND_US, Shape, draw_faults
from tests.simulator.watch import Violation
from tests.simulator.world import World

pytestmark = pytest.mark.long
GROWING = Shape(chaos_us=12 * SECOND_US, producers=1, consumers=2, think_us=600_000, grows=True)


@pytest.mark.parametrize(("seed", "shape"), [(1, GROWING), (2, replace(GROWING, nodes=4, shards=3, copies=3))])
@pytest.mark.sample(1)
def test_a_topic_that_grows_loses_nothing_and_keeps_key_order(seed, shape):
    report = run_with(seed, shape, draw_faults(seed, shape))
    assert (report.violation, report.figures.faults > 0) == ("", True)


def test_a_new_queue_that_does_not_wait_for_its_parent_is_noticed(monkeypatch):
    monkeypatch.setattr(growth, "is_blocked", lambda *_: False)
    assert run_with(1, GROWING, []).kind == "growth"


@pytest.mark.parametrize("is_injected", [True, False])
def test_a_damaged_batch_is_delivered_after_its_repair_and_only_a_fault_may_damage_it(monkeypatch, is_injected):
    world = World(1, replace(GROWING, chaos_us=6 * SECOND_US), [])
    read = Handle.read

    def damage_once(handle, reference):
        if b"key-" in read(handle, reference):
            monkeypatch.setattr(Handle, "read", read)
            node = world.leader(handle.number)
            content, start, end = stored_range(node.disk, node.log, handle.number, reference.index)

            def clear(data):
                data[start:end] = bytes(end - start)

            if is_injected:
                content.damage(clear)
            else:
                clear(content.data)
        return read(handle, reference)

    monkeypatch.setattr(Handle, "read", damage_once)
    with nullcontext() if is_injected else pytest.raises(Violation, match="stored batch cannot be served"):
        world.run()
    assert bool(world.injected_errors) == is_injected
