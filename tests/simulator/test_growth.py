"""Topics keep their promises while they grow under faults, and the checker notices when they do not."""

from dataclasses import replace

import pytest

from tallymq.txn.consumption import growth
from tests.simulator.run import run_with
from tests.simulator.shape import SECOND_US, Shape, draw_faults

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
