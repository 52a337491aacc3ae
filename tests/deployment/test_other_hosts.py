"""A cluster serves anonymous clients on other hosts only if its operator says so, on every front."""

import os
import subprocess
import sys

import pytest

from tests.deployment.files import ROOT
from tests.support.network import ISOLATED

pytestmark = [pytest.mark.soak, pytest.mark.needs_root, pytest.mark.needs_nft]


@pytest.mark.parametrize("scenario", ["new_cluster", "upgrade_of_an_open_cluster"])
def test_other_hosts_need_a_key_or_the_operators_consent(scenario, tmp_path):
    command = [*ISOLATED, sys.executable, "-P", "-m", "tests.deployment.other_hosts", scenario, tmp_path]
    environment = {**os.environ, "PYTHONPATH": str(ROOT)}
    ran = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=1_800, check=False)
    logs = "\n".join(f"{log}:\n{log.read_text()[-2_000:]}" for log in tmp_path.glob("*/log.txt"))
    assert ran.returncode == 0, ran.stderr + logs
