"""The Helm chart runs under a real kubelet, and no call fails while its pods restart."""

import os
import subprocess
import sys

import pytest

from tests.hosts.kubernetes.build import build_node_disk, fetch_programs
from tests.hosts.product import build_image
from tests.support.network import ISOLATED
from tests.support.paths import ROOT

pytestmark = [pytest.mark.soak, pytest.mark.needs_qemu]

SCENARIO_TIMEOUT_S = 3 * 3_600


def test_no_transfer_fails_while_kubernetes_restarts_the_nodes(tmp_path):
    programs = fetch_programs()
    disk = build_node_disk(programs, build_image())
    command = [*ISOLATED, sys.executable, "-P", "-m", "tests.hosts.kubernetes.scenario", programs, disk]
    variables = {**os.environ, "PYTHONPATH": str(ROOT)}
    ran = subprocess.run(command, cwd=tmp_path, env=variables, timeout=SCENARIO_TIMEOUT_S, check=False)
    assert ran.returncode == 0, f"The logs of the control plane and the guest's console are in {tmp_path}."
