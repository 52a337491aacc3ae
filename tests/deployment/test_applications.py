"""The deployment page's commands for the applications work on a secured cluster of three, and can be repeated."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tallymq import Tally
from tallymq.admin import AccessKey, Grant
from tests.deployment.files import runbook
from tests.support.nodes import Cluster

pytestmark = pytest.mark.long


def test_connecting_the_applications_twice(clean_environment, tmp_path):
    root = AccessKey.generate()
    (tmp_path / "admin.key").write_text(root.credential)
    with Cluster.create(tmp_path / "cluster", settings={"cluster": "bank"}, operator="operator") as cluster:
        cluster.start()
        files = cluster.nodes[0].certificates
        environment = os.environ | {
            "PATH": f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}",
            "TALLYMQ_SERVER": cluster.addresses,
            "TALLYMQ_TIMEOUT": "60s",
            "TALLYMQ_TLS_CA": str(files.ca),
            "TALLYMQ_TLS_CERT": str(files.certificate),
            "TALLYMQ_TLS_KEY": str(files.key),
        }

        def follow_the_page():
            command = ["bash", "-e", "-c", "\n".join(runbook("deployment", "Connecting the applications"))]
            ran = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)
            assert ran.returncode == 0, ran.stderr
            return ran.stderr

        with Tally(cluster.url, tls=files.tls, timeout_s=60) as operator:
            operator.admin.add_grants("operator", Grant.of_role("admin", "cluster"))
            operator.admin.set_auth_mode("enforcing", administrator="admin", key=root)
        assert "Applied" in follow_the_page()
        assert "matches the files" in follow_the_page()
        with Tally(cluster.url, tls=files.tls, credential_file=tmp_path / "bank-a.key", timeout_s=60) as bank:
            assert bank.publish("payouts", "hello", key="bob").offset == 0
