"""Real nodes and a gateway deliver every message while a link, a machine or a node's peers stay silent."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.cluster.silence import CASES
from tests.support.network import ISOLATED
from tests.support.paths import ROOT

pytestmark = [pytest.mark.soak, pytest.mark.needs_root, pytest.mark.needs_nft]

RUN_S = 900
OF_FIVE = ["cut-link", "no-node-has-all-links"]
OF_THREE = [name for name in CASES if name != "no-node-has-all-links"]


@pytest.mark.parametrize(("node_count", "cases"), [(3, OF_THREE), (5, OF_FIVE)], ids=["three", "five"])
def test_no_message_is_stranded_while_the_fault_lasts(tmp_path: Path, node_count: int, cases: list[str]) -> None:
    ran = subprocess.run(
        [*ISOLATED, sys.executable, "-m", "tests.cluster.silence", str(tmp_path), str(node_count), *cases],
        env={**os.environ, "PYTHONPATH": str(ROOT)}, stdin=subprocess.DEVNULL, capture_output=True, text=True,
        timeout=RUN_S, check=False,
    )  # fmt: skip
    print(ran.stdout)
    assert ran.returncode == 0, ran.stderr
    assert [line.partition(":")[0] for line in ran.stdout.splitlines()] == cases
