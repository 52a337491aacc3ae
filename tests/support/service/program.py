"""Runs `tallymqd` as a process, and checks how it ends."""

import io
import os
import re
import subprocess
import sys
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import IO, Any

from tallymq.service.config.loading import load
from tallymq.service.config.settings import ServerSettings
from tallymq.service.observability.logs import LogMerger
from tallymq.service.server.local_cluster import prepare
from tallymq.service.server.supervisor import NodeProcess
from tests.support.ports import free_port, free_port_before
from tests.support.service.running import SECONDS

ENVIRONMENT = {name: value for name, value in os.environ.items() if not name.startswith("TALLYMQ_")}


class Program:
    """A running `tallymqd`."""

    def __init__(self, folder: Path, *arguments: str, errors: IO[Any] | int = subprocess.PIPE) -> None:
        self.metrics_port = free_port()
        command = [sys.executable, "-m", "tallymq.service", "--data", str(folder / "data")]
        command += ["--listen", "127.0.0.1:0", "--listen-metrics", f"127.0.0.1:{self.metrics_port}"]
        command += ["--set", "free_bytes_min=0", *arguments]
        self.process = subprocess.Popen(
            command, stdout=subprocess.PIPE, stderr=errors, text=True, env=ENVIRONMENT, cwd=folder
        )
        self.line = self.process.stdout.readline()
        # A node whose peers are missing still serves, and says which ones it is waiting for.
        found = re.search(r"is ready on (\S+)\. Type next: tallymq|runs on (\S+) and waits: ", self.line)
        assert found, self.line + (self.process.stderr.read() if self.process.stderr else "")
        self.address = found[1] or found[2]

    def page(self, path: str) -> tuple[int, str]:
        try:
            with urllib.request.urlopen(f"http://127.0.0.1:{self.metrics_port}{path}", timeout=SECONDS) as reply:
                return reply.status, reply.read().decode()
        except urllib.error.HTTPError as error:
            return error.code, error.read().decode()


@contextmanager
def program(folder: Path, *arguments: str, errors: IO[Any] | int = subprocess.PIPE) -> Iterator[Program]:
    running = Program(folder, *arguments, errors=errors)
    try:
        yield running
    finally:
        running.process.kill()
        running.process.wait()
        running.process.stdout.close()
        if running.process.stderr is not None:
            running.process.stderr.close()


def refused(folder: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    """Run a program that cannot start."""
    command = [sys.executable, "-m", "tallymq.service", *arguments]
    return subprocess.run(
        command, capture_output=True, text=True, env=ENVIRONMENT, cwd=folder, timeout=SECONDS, check=False
    )


def assert_one_sentence(ended: subprocess.CompletedProcess[str], code: int, what: str) -> None:
    sentences = [line for line in ended.stderr.splitlines() if line.startswith("tallymqd: ")]
    assert ended.returncode == code, ended.stderr
    assert len(sentences) == 1, ended.stderr
    assert what in sentences[0]
    assert "Traceback" not in ended.stderr
    assert ended.stdout == ""


def of_two(folder: Path, **more: str) -> ServerSettings:
    port = free_port_before(1, 2, 3, 100, 101, 103)
    options = {"listen": port, "listen_peers": port + 1, "listen_metrics": port + 2}
    options = {key: f"127.0.0.1:{value}" for key, value in options.items()}
    return load(None, {}, {"data": str(folder), "processes": "2", "free_bytes_min": "0", **options, **more})


def one_of_two(folder: Path, said: io.StringIO) -> NodeProcess:
    return NodeProcess(prepare(of_two(folder))[0], LogMerger(said))
