"""Real Celery processes."""

import os
import signal
import subprocess
import sys
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

from tests.support.waiting import wait_for

ROOT = Path(__file__).resolve().parents[3]
EXAMPLE = ROOT / "examples" / "celery"
WAIT_S = 120.0


class Process:
    """A Python program in a process group of its own, so that `kill` also ends a worker's pool."""

    def __init__(self, arguments: list[str], log: Path, environment: Mapping[str, str]) -> None:
        self.log = log
        environment = {**os.environ, "PYTHONPATH": os.pathsep.join([str(ROOT), str(EXAMPLE)]), **environment}
        with log.open("wb") as output:
            self.process = subprocess.Popen(
                [sys.executable, *arguments],
                cwd=log.parent,
                env=environment,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                start_new_session=True,
            )

    @property
    def output(self) -> str:
        return self.log.read_text(errors="replace")

    @property
    def is_running(self) -> bool:
        return self.process.poll() is None

    def wait_for_output(self, text: str) -> None:
        wait_for(f"{text!r} in {self.log}", lambda: not self.is_running or text in self.output, WAIT_S)
        assert text in self.output, self.output

    def finish(self) -> str:
        assert self.process.wait(WAIT_S) == 0, self.output
        return self.output

    def stop(self) -> str:
        self.process.terminate()
        return self.finish()

    def kill(self) -> None:
        if self.process.returncode is None:
            with suppress(ProcessLookupError):
                os.killpg(self.process.pid, signal.SIGKILL)
        self.process.wait()


class Processes:
    """Starts programs with one environment, and kills those that are left."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.environment: dict[str, str] = {}
        self._started: list[Process] = []

    def python(self, *arguments: str) -> Process:
        log = self.folder / f"process-{len(self._started)}.txt"
        self._started.append(Process(list(arguments), log, self.environment))
        return self._started[-1]

    def celery(self, app: str, *arguments: str) -> Process:
        return self.python("-m", "celery", "-A", app, *arguments)

    def worker(self, app: str, *options: str, name: str = "one", wait: bool = True) -> Process:
        started = self.celery(app, "worker", "-l", "info", "-c", "2", "-n", f"{name}@test", *options)
        if wait:
            started.wait_for_output(" ready.")
        return started

    def close(self) -> None:
        for each in self._started:
            each.kill()
