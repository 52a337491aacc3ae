"""The load generator's process."""

import subprocess
import sys

import pytest


@pytest.mark.long
def test_a_load_process_without_input_exits_silently() -> None:
    """Ctrl-C may end `tallymq bench` after it starts the process and before it sends the job."""
    command = [sys.executable, "-P", "-m", "tallymq.cli.bench.load"]
    ran = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=120, check=False)
    assert (ran.returncode, ran.stdout, ran.stderr) == (0, "", "")
