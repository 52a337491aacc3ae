"""The test's side of the processes that run programs."""

import contextlib
import json
import os
import signal
import subprocess
import sys

from tests.compatibility.releases import python_environment
from tests.sdk.catalogue import databases
from tests.sdk.catalogue.applications import STACKS
from tests.support.sdk.driver_params import marks_for

GROUP_SIZE = 3


def needs_of(driver):
    """Return the marks of a test that uses a driver."""
    return marks_for(driver.base.needs)


class Runner:
    """A process of `runner.py`, with a database of its own for each dialect."""

    def __init__(self, name, place_of, *arguments, code=None, module="runner", **client_options):
        self.name, self._place_of = name, place_of
        self._command = [sys.executable, "-m", f"tests.sdk.catalogue.{module}", *arguments]
        self._environment = python_environment({"PYTHONDONTWRITEBYTECODE": "", **(code or {})})
        self._client_options = client_options
        self._process = None
        self._databases = {}
        self.cleanup = contextlib.ExitStack()

    def _start(self):
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True, "process_group": 0}
        self._process = self.cleanup.enter_context(subprocess.Popen(self._command, env=self._environment, **pipes))
        self.cleanup.callback(self._kill)
        self._statements = json.loads(self._process.stdout.readline())

    def _kill(self):
        if self._process.poll() is None:
            os.killpg(self._process.pid, signal.SIGKILL)
            self._process.wait()

    def renew(self):
        """Have the next program run in a process that has had no transaction yet."""
        if self._process is not None and self._process.poll() is None:
            print(file=self._process.stdin, flush=True)
            self._process.stdout.readline()

    def start_agent(self, name):
        """Start a tracing agent in the running process."""
        print(name, file=self._process.stdin, flush=True)
        assert self._process.stdout.readline(), f"{name} has not started"

    def database(self, dialect):
        if self._process is None or self._process.poll() is not None:
            self._start()
        if dialect not in self._databases:
            made = databases.create(dialect, self._place_of(dialect), self.name, self._statements[dialect])
            self._databases[dialect] = self.cleanup.enter_context(made)
        return self._databases[dialect]

    def observe(self, driver, program, mode, times, **client_options):
        """Run a program, and return what it left behind as a flat dict."""
        database = self.database(STACKS[driver].dialect)
        database.reset()
        request = [driver, program, database.url, mode, times, self._client_options | client_options]
        print(json.dumps(request), file=self._process.stdin, flush=True)
        line = self._process.stdout.readline()
        seen = json.loads(line) if line else {"crash": f"the runner ended with {self._process.wait()}"}
        if "crash" in seen:
            # Whatever is left in the process must not fail the next program.
            self._kill()
            return {"errors": [f"outside the program: {seen['crash']}"]}
        seen["messages"] += database.sent()
        seen |= {f"connection's {name}": value for name, value in seen.pop("state").items()}
        return seen | {f"table {name}": rows for name, rows in database.rows().items()}
