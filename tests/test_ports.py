"""A port allocated to one test process is not allocated to another, even before anything listens on it."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support import ports

ROOT = Path(__file__).resolve().parents[1]
# A small part of the range, so that the test can exhaust it.
FIRST, END = 20_000, 20_016
TAKE_ALL = f"""
from tests.support import ports
ports.PORT_MIN, ports.PORT_MAX = {FIRST}, {END}
taken = []
try:
    while True:
        taken.append(ports.free_port())
except OSError:
    print(*taken, flush=True)
input()
"""


def test_a_port_given_in_one_process_is_given_in_no_other_until_it_ended(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ports, "PORT_MIN", FIRST)
    monkeypatch.setattr(ports, "PORT_MAX", END)
    environment = {**os.environ, "PYTHONPATH": str(ROOT)}
    other = subprocess.Popen(
        [sys.executable, "-c", TAKE_ALL], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, env=environment
    )
    assert other.stdout is not None
    taken = {int(port) for port in other.stdout.readline().split()}
    assert taken
    with pytest.raises(OSError, match="no free port"):
        ports.free_port()
    other.communicate("\n", timeout=60)
    assert ports.free_port() in taken
