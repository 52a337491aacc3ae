"""The load generator's process."""

import subprocess
import sys


def test_one_that_is_told_nothing_ends_without_a_word() -> None:
    """Ctrl-C may end `tallymq bench` after it starts the process and before it sends the job."""
    command = [sys.executable, "-P", "-m", "tallymq.load"]
    ran = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=120, check=False)
    assert (ran.returncode, ran.stdout, ran.stderr) == (0, "", "")
