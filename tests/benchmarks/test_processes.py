"""The scaling benchmark runs on the cores that it reports."""

import os
import subprocess
import sys

import psutil
import pytest

from benchmarks.processes import CORES, confine, doubling_to

TWO_THREADS = "import sys, threading; threading.Thread(target=sys.stdin.read).start(); print(flush=True)"


@pytest.mark.parametrize(("last", "counts"), [(1, [1]), (2, [1, 2]), (6, [1, 2, 4, 6]), (8, [1, 2, 4, 8])])
def test_cores_double_up_to_all_there_are(last: int, counts: list[int]) -> None:
    assert doubling_to(last) == counts


@pytest.mark.needs_linux
def test_every_thread_is_confined_not_the_first_alone() -> None:
    with subprocess.Popen([sys.executable, "-c", TWO_THREADS], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as child:
        child.stdout.readline()
        process = psutil.Process(child.pid)
        confine([process], CORES[:1])
        assert [os.sched_getaffinity(thread.id) for thread in process.threads()] == [{CORES[0]}, {CORES[0]}]
