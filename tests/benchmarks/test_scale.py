"""`python -m benchmarks.scale` on a tiny cluster."""

import pytest

from benchmarks.scale.__main__ import PAGES, measure, print_table
from benchmarks.scale.filling import Size

pytestmark = pytest.mark.soak


def test_every_cost_is_measured_and_printed(capsys: pytest.CaptureFixture[str]) -> None:
    costs = dict(measure(Size(4, 4, 400, 40, 40), idle_s=1.0))
    assert {f"console: {name}" for name in PAGES} < costs.keys()
    assert [name for name, cost in costs.items() if cost.value <= 0] == []
    print_table({1: costs, 10: costs})
    assert capsys.readouterr().out.count(" | 1.0 |\n") >= len(costs)
