"""A real kube-apiserver accepts the chart."""

import os
import subprocess
import sys

import pytest

from tests.deployment.files import ROOT
from tests.support.network import ISOLATED

pytestmark = [pytest.mark.soak, pytest.mark.needs_root, pytest.mark.needs_helm, pytest.mark.needs_packaging]


def test_an_api_server_accepts_the_chart(tmp_path):
    command = [*ISOLATED, sys.executable, "-P", "-m", "tests.deployment.real_tools"]
    ran = subprocess.run(command, cwd=tmp_path, env={**os.environ, "PYTHONPATH": str(ROOT)}, timeout=1_800, check=False)
    assert ran.returncode == 0, "\n".join(f"{log.name}:\n{log.read_text()[-2_000:]}" for log in tmp_path.glob("*.log"))
