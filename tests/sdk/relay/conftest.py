"""Fixtures: `tallymq relay` as a process on `db`, and its log."""

import contextlib
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.sdk.relay import Db, Start

# Small batches give a kill more steps to land between.
QUICK = """
from tallymq.cli import main
from tallymq._db import left_behind, reach
from tallymq._outbox import leases
from tallymq._relay import intake, metrics, moving
leases.LEASE_MS, moving.ROWS_MAX, moving.WAITING_MAX, intake.PAUSE_S, metrics.COUNT_S = 1_000, 20, 40, 0.1, 0.1
reach.CHECK_S = 0.2
left_behind.LOOK_S = 0.2
main()
"""


@pytest.fixture
def log(tmp_path: Path) -> Path:
    return tmp_path / "relay.log"


@pytest.fixture
def start(db: Db, log: Path) -> Iterator[Start]:
    with contextlib.ExitStack() as stack:

        def started(server: str, *arguments: str, url: str = db.url) -> subprocess.Popen[bytes]:
            command = [sys.executable, "-c", QUICK, "--server", server, "relay", *arguments]
            environment = os.environ | {"TALLYMQ_DATABASE_URL": url}
            process = subprocess.Popen(command, env=environment, stderr=stack.enter_context(log.open("ab")))
            stack.callback(process.wait)
            stack.callback(process.kill)
            return process

        yield started
    print(log.read_text())
