"""A program that a test has started."""

import subprocess
from pathlib import Path

from tests.support.waiting import wait_for


class Program:
    """A running program, with its output in a file."""

    def __init__(self, process: subprocess.Popen, output: Path):
        self.process = process
        self._output = output

    @property
    def output(self) -> str:
        return self._output.read_text("utf-8")

    def wait_to_print(self, text: str) -> None:
        wait_for(f"{text!r} from {self.process.args[-1]}", lambda: text in self.output)

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()
