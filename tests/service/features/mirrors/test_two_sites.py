"""Runs `two_sites` in network namespaces of its own."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.network import ISOLATED

pytestmark = [pytest.mark.soak, pytest.mark.needs_root, pytest.mark.needs_nft, pytest.mark.needs_tun]


@pytest.mark.parametrize("nodes", [1, 3])
def test_committed_transfers_are_applied_once_at_a_distant_site_despite_a_partition(tmp_path, nodes):
    command = [
        *ISOLATED,
        sys.executable,
        "-P",
        "-m",
        "tests.service.features.mirrors.two_sites",
        str(tmp_path),
        str(nodes),
    ]
    environment = {**os.environ, "PYTHONPATH": str(Path(__file__).parents[4])}
    assert subprocess.run(command, env=environment, stdin=subprocess.DEVNULL, timeout=900, check=False).returncode == 0
