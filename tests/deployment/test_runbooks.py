"""The deployment runbooks work with the rendered commands, settings and probes."""

import os
import subprocess
import sys

import pytest

from tests.deployment.files import ROOT
from tests.support.network import ISOLATED

pytestmark = [pytest.mark.needs_root, pytest.mark.needs_nft, pytest.mark.needs_curl, pytest.mark.needs_bubblewrap]


@pytest.mark.parametrize(
    "scenario",
    [
        pytest.param("ship_of_theseus", marks=pytest.mark.soak),
        pytest.param("compose", marks=pytest.mark.needs_compose),
        pytest.param("chart_with_a_node_down", marks=[pytest.mark.needs_helm, pytest.mark.soak]),
        pytest.param("chart_with_a_new_ca", marks=[pytest.mark.needs_helm, pytest.mark.soak]),
        pytest.param("chart_without_tls_or_quorum", marks=[pytest.mark.needs_helm, pytest.mark.soak]),
        pytest.param("chart_scaled_down_by_mistake", marks=[pytest.mark.needs_helm, pytest.mark.soak]),
        pytest.param("chart_with_zones_and_issued_certificates", marks=[pytest.mark.needs_helm, pytest.mark.soak]),
        pytest.param("chart_membership", marks=[pytest.mark.needs_helm, pytest.mark.soak]),
        pytest.param(
            "chart_restore_and_recovery", marks=[pytest.mark.needs_helm, pytest.mark.needs_mosquitto, pytest.mark.soak]
        ),
    ],
)
def test_a_deployment_works_as_its_runbook_says(scenario, tmp_path):
    command = [*ISOLATED, sys.executable, "-P", "-m", "tests.deployment.scenarios", scenario, tmp_path]
    ran = subprocess.run(command, env={**os.environ, "PYTHONPATH": str(ROOT)}, timeout=1_800, check=False)
    assert ran.returncode == 0, "\n".join(f"{log.name}:\n{log.read_text()[-2_000:]}" for log in tmp_path.glob("*.log"))
