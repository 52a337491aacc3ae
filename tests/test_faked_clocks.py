"""A faked wall clock changes nothing else in a program."""

import os
import subprocess
import sys
from datetime import UTC, datetime

import pytest

from tests.support.clocks import clock_at

pytestmark = [pytest.mark.long, pytest.mark.needs_faketime]

# Python waits for the GIL in this way.
TIMED_WAIT = """
import ctypes, time
libc = ctypes.CDLL(None)
attributes, condition, mutex = (ctypes.create_string_buffer(64) for _ in range(3))
libc.pthread_condattr_setclock(attributes, time.CLOCK_MONOTONIC)
libc.pthread_cond_init(condition, attributes)
libc.pthread_mutex_lock(mutex)
deadline_ns = time.monotonic_ns() + 100_000_000
libc.pthread_cond_timedwait(condition, mutex, (ctypes.c_long * 2)(*divmod(deadline_ns, 10**9)))
print(time.monotonic_ns() >= deadline_ns)
"""


def printed_in_2020(code):
    environment = os.environ | clock_at(datetime(2020, 6, 1, tzinfo=UTC))
    return subprocess.check_output([sys.executable, "-c", code], env=environment, text=True).strip()


def test_the_wall_clock_is_moved():
    assert printed_in_2020("import time; print(time.gmtime().tm_year)") == "2020"


def test_files_keep_their_times_so_that_bytecode_stays_valid():
    assert printed_in_2020(f"import os; print(os.stat({__file__!r}).st_mtime_ns)") == str(os.stat(__file__).st_mtime_ns)


def test_a_timed_wait_reaches_its_deadline():
    assert printed_in_2020(TIMED_WAIT) == "True"
