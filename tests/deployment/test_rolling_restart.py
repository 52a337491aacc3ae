"""The runbook's rolling restart, on real nodes. The test takes the place of ssh and systemd."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.deployment.files import runbook
from tests.support.nodes import Cluster
from tests.support.service.program import ENVIRONMENT

pytestmark = pytest.mark.soak

SSH = 'ssh() { echo "ssh $*"; read -r _; }'
"""Shows its arguments to the test, and succeeds once the test has acted."""


def test_a_rolling_restart_stops_at_the_first_node_that_does_not_come_back(tmp_path):
    script = "\n".join([SSH, *runbook("deployment", "Rolling restart")]).replace("timeout 300", "timeout 60")
    with Cluster.create(tmp_path) as cluster:
        cluster.start()
        machines = {f"root@mq{number}.example.com": node for number, node in enumerate(cluster.nodes, start=1)}
        variables = {"PATH": f"{Path(sys.executable).parent}:{os.defpath}", "TALLYMQ_SERVER": cluster.addresses}
        pipes = dict.fromkeys(("stdin", "stdout"), subprocess.PIPE)
        restarted = []
        with subprocess.Popen(["sh", "-c", script], env=ENVIRONMENT | variables, text=True, **pipes) as rolling:
            for line in rolling.stdout:
                if not line.startswith("ssh "):
                    continue
                if "systemctl restart" in line:
                    node = machines[line.split()[1]]
                    restarted.append(node.name)
                    node.stop()
                    if node.name == "node-1":
                        node.start()
                print(file=rolling.stdin, flush=True)
    assert rolling.returncode != 0
    assert restarted == ["node-1", "node-2"]
