"""Signals that reach a program in its first second, also as process 1 of a container."""

import os
import signal
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

import psutil
import pytest

from tests.deployment.files import CHART, TIMEOUT_S
from tests.support.service.program import ENVIRONMENT

pytestmark = pytest.mark.long

PROCESS_ONE = ("unshare", "--net", "--pid", "--fork", "--kill-child")
TERMINATED = 128 + signal.SIGTERM
FREE_PORTS = "--listen 127.0.0.1:0 --listen-metrics 127.0.0.1:0 --set free_bytes_min=0 --set ballast_bytes=0"
FIRST_LIBRARY = {"tallymq": "click", "tallymqd": "structlog"}
PAUSING_LIBRARY = """
import os, sys
print("importing", flush=True)
sys.stdin.read()
sys.path.remove(os.path.dirname(__file__))
del sys.modules[__name__]
__import__(__name__)
"""
WORKER = """
import os, signal
from tallymq import Tally

tally = Tally("memory://")
tally.admin.create_topic("orders")
tally.consumer("orders", group="printers")(lambda _: None)
"""


@contextmanager
def started(folder, *command, **variables):
    pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
    with subprocess.Popen(command, cwd=folder, env=ENVIRONMENT | variables, text=True, **pipes) as running:
        try:
            yield running
        finally:
            running.kill()


@contextmanager
def importing(folder, line, prefix=()):
    """Start a program, and pause it among its imports until its standard input is closed."""
    program, *arguments = line.split()
    shims = folder / "shims"
    shims.mkdir()
    (shims / f"{FIRST_LIBRARY[program]}.py").write_text(PAUSING_LIBRARY)
    with started(
        folder, *prefix, Path(sys.executable).with_name(program), *arguments, PYTHONPATH=str(shims)
    ) as running:
        assert running.stdout.readline() == "importing\n"
        yield running


def terminate_process_one(running):
    (process_one,) = psutil.Process(running.pid).children()
    process_one.terminate()


def test_a_reload_during_the_imports_does_not_end_a_node(tmp_path):
    with importing(tmp_path, f"tallymqd {FREE_PORTS}") as running:
        running.send_signal(signal.SIGHUP)
        running.stdin.close()
        assert "is ready" in running.stdout.readline()


@pytest.mark.needs_root
@pytest.mark.parametrize(
    "line",
    [
        "tallymqd",
        "tallymq relay sqlite:///bank.db",
        "tallymq sink orders sqlite:///bank.db --group archive --into orders",
        "tallymq worker consumers.py",
        pytest.param("tallymqd --gateway", marks=pytest.mark.soak),
        pytest.param("tallymqd --processes 3", marks=pytest.mark.soak),
        pytest.param("tallymq saga metrics sqlite:///bank.db --listen-http 127.0.0.1:0", marks=pytest.mark.soak),
        pytest.param("tallymq message tail orders --follow", marks=pytest.mark.soak),
        pytest.param("tallymq message consume orders --group printers", marks=pytest.mark.soak),
        pytest.param("tallymq bench", marks=pytest.mark.soak),
    ],
)
def test_as_process_one_a_program_that_keeps_running_obeys_a_stop_during_its_imports(tmp_path, line):
    with importing(tmp_path, line, PROCESS_ONE) as running:
        terminate_process_one(running)
        assert running.communicate(timeout=TIMEOUT_S) == ("", "")
        assert running.returncode == TERMINATED


@pytest.mark.needs_root
@pytest.mark.parametrize(
    "line", ["tallymq explain DISK_FULL", pytest.param("tallymqd --check", marks=pytest.mark.soak)]
)
def test_as_process_one_a_short_command_finishes(tmp_path, line):
    with importing(tmp_path, line, PROCESS_ONE) as running:
        terminate_process_one(running)
        output, _ = running.communicate(timeout=TIMEOUT_S)
        assert running.returncode == 0
        assert output


@pytest.mark.needs_root
@pytest.mark.parametrize(
    ("last_line", "code"),
    [
        pytest.param("os.kill(1, signal.SIGTERM)", TERMINATED, id="while it loads"),
        pytest.param(
            "tally.consumer('orders', group='stoppers', start_at='earliest')(lambda _: os.kill(1, signal.SIGTERM))\n"
            "tally.publish('orders', 'stop')",
            0,
            id="while it consumes",
        ),
    ],
)
def test_as_process_one_a_worker_exits_at_once_only_until_it_has_something_to_drain(tmp_path, last_line, code):
    (tmp_path / "consumers.py").write_text(WORKER + last_line)
    with started(
        tmp_path, *PROCESS_ONE, sys.executable, "-P", "-m", "tallymq.cli", "worker", "consumers.py"
    ) as running:
        _, errors = running.communicate(timeout=TIMEOUT_S)
        assert running.returncode == code, errors


@pytest.mark.needs_root
def test_as_process_one_the_library_sets_no_handler(tmp_path):
    asking = "import signal, tallymq.cli; from tallymq import Tally; print(signal.getsignal(signal.SIGTERM).name)"
    with started(tmp_path, *PROCESS_ONE, sys.executable, "-P", "-c", asking) as running:
        assert running.communicate(timeout=TIMEOUT_S) == ("SIG_DFL\n", "")


@pytest.mark.needs_root
def test_as_process_one_the_charts_script_obeys_a_stop_while_it_issues_the_certificate(tmp_path):
    script = (CHART / "files/start-node.sh").read_text().replace("/etc/tallymq", ".").replace("/run/tallymq", "run")
    for name in ("tls", "run"):
        (tmp_path / name).mkdir()
    (tmp_path / "tallymq").write_text("#!/bin/sh\nkill -TERM 1\n")
    (tmp_path / "tallymq").chmod(0o755)
    pod = {"TALLYMQ_NODE": "mq-0", "TALLYMQ_DATA": "data", "TALLYMQ_ADVERTISE": "mq-0:7070", "TALLYMQ_HTTP_HOSTS": ""}
    with started(tmp_path, *PROCESS_ONE, "sh", "-c", script, PATH=f"{tmp_path}:{os.defpath}", **pod) as running:
        assert running.wait(TIMEOUT_S) == TERMINATED
