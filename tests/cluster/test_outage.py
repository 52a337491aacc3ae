"""Twenty seconds without the service, under load (`tests/workloads/outage.py`)."""

from pathlib import Path

import pytest

from tests.workloads.outage import RATE, report, run

pytestmark = [pytest.mark.soak, pytest.mark.alone, pytest.mark.needs_postgres]


def test_business_goes_on_while_every_node_is_dead(tmp_path: Path) -> None:
    outage = run(tmp_path, int(20 * RATE))
    report(outage)
    assert outage.wrong == []
