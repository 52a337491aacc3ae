"""A test program that can be killed and restarted."""

import os
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import IO

ROOT = Path(__file__).resolve().parent.parent.parent


class Restartable:
    """Runs `python -m module arguments` with a pipe as stdin, which closes when the test process exits."""

    def __init__(self, module: str, arguments: Sequence[str], log: IO[bytes]) -> None:
        self._command = [sys.executable, "-m", module, *arguments]
        self._arguments = arguments
        self._log = log
        self.environment: dict[str, str] = {}
        self._process: subprocess.Popen[bytes] | None = None

    def run_instead(self, *program: str) -> None:
        """From the next start on, run another program with the module's arguments."""
        self._command = [*program, *self._arguments]

    def start(self) -> None:
        """Start the program without waiting for it."""
        environment = {**os.environ, **self.environment, "PYTHONPATH": str(ROOT)}
        self._process = subprocess.Popen(
            self._command, env=environment, stdin=subprocess.PIPE, stdout=self._log, stderr=self._log
        )

    def tell(self, line: str) -> None:
        """Write a line to the program's stdin."""
        assert self._process is not None
        assert self._process.stdin is not None
        self._process.stdin.write(f"{line}\n".encode())
        self._process.stdin.flush()

    def kill(self) -> None:
        """Kill the program with SIGKILL if it is running."""
        if self._process is not None:
            self._process.kill()
            self._process.wait()

    def restart_after(self, code: int) -> None:
        """Start the program again if it has exited with this code, as a service manager would."""
        if self._process is not None and self._process.poll() == code:
            self.start()

    def expect_alive(self) -> None:
        """Raise RuntimeError if the program has exited."""
        if self._process is not None and self._process.poll() is not None:
            raise RuntimeError(f"{self._command} ended by itself with {self._process.returncode}")
