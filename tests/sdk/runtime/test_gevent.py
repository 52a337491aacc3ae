"""Under gevent the client yields to other greenlets, and its event loop is invisible to them."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.nodes import Cluster


@pytest.mark.needs_fork
@pytest.mark.soak
def test_django_publishing_checks_and_consumers_work_under_gevent(cluster: Cluster, topic: str, path: Path) -> None:
    program = Path(__file__).parents[1] / "gevent_program.py"
    command = [sys.executable, "-P", str(program), cluster.url, topic, str(path)]
    ran = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=120)
    assert ran.returncode == 0, ran.stderr
    assert "Traceback" not in ran.stderr
