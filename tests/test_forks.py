"""A forked program behaves like one that a new interpreter runs."""

import signal
import subprocess
import tempfile

import pytest

from tests.support import forks

PROGRAM = "import os, signal, sys\nprint(sys.argv[1:], os.environ['WORD'], os.getcwd(), flush=True)\n"


@pytest.fixture
def start(tmp_path):
    def start(ending):
        (tmp_path / "program.py").write_text(PROGRAM + ending, encoding="utf-8")
        with tempfile.TemporaryFile() as stdin, (tmp_path / "log").open("wb") as log:
            return forks.start((), ["-P", tmp_path / "program.py", "a"], (stdin, log, log), {"WORD": "b"}, tmp_path)

    return start


def test_a_fork_has_its_own_arguments_environment_folder_and_exit_code(start, tmp_path):
    assert start("sys.exit(3)").wait(60) == 3
    assert (tmp_path / "log").read_text(encoding="utf-8") == f"['a'] b {tmp_path}\n"


def test_a_fork_runs_until_it_is_killed(start):
    process = start("signal.pause()")
    with pytest.raises(subprocess.TimeoutExpired):
        process.wait(0)
    process.kill()
    assert process.wait(60) == -signal.SIGKILL
