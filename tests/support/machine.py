"""Run `tallymqd --processes N` and track its node processes."""

import os
import shlex
import subprocess
import sys
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import psutil

SCRIPTS = Path(sys.executable).parent
ENVIRONMENT = {name: value for name, value in os.environ.items() if not name.startswith("TALLYMQ_")}
SECONDS = 60.0


class Machine:
    """A supervisor with its nodes."""

    def __init__(self, folder: Path, port: int, count: int, *options: str) -> None:
        # The default ports may be in use. Override them through the environment, not through arguments.
        ports = {"LISTEN": port, "LISTEN_PEERS": port + 1, "LISTEN_METRICS": port + 2}
        settings = {f"TALLYMQ_{key}": f"127.0.0.1:{value}" for key, value in ports.items()}
        self.port = port
        self.metrics_port = port + 2
        self.log = folder / "log.txt"
        with self.log.open("ab") as log:
            self.process = subprocess.Popen(
                [str(SCRIPTS / "tallymqd"), "--processes", str(count), *options],
                stdout=subprocess.PIPE,
                stderr=log,
                text=True,
                env=ENVIRONMENT | settings | {"TALLYMQ_SPREAD_QUEUES": "true"},
                cwd=folder,
                # Use a separate process group, as in a terminal, where Ctrl-C reaches the whole group.
                start_new_session=True,
            )
        self.nodes: dict[str, psutil.Process] = {}
        self.line = next((line for line in self.process.stdout if " ready on " in line), "")
        assert self.line, self.log.read_text(encoding="utf-8")
        self.look()

    def look(self) -> dict[str, psutil.Process]:
        """Refresh and return the live node processes."""
        found = psutil.Process(self.process.pid).children()
        self.nodes = {Path(each.cmdline()[-1]).name: each for each in found if each.status() != psutil.STATUS_ZOMBIE}
        return self.nodes

    def page(self, path: str) -> str:
        try:
            with urllib.request.urlopen(f"http://127.0.0.1:{self.metrics_port}{path}", timeout=SECONDS) as reply:
                return reply.read().decode()
        except urllib.error.HTTPError as error:
            return error.read().decode()


@contextmanager
def machine(folder: Path, port: int, count: int, *options: str) -> Iterator[Machine]:
    running = Machine(folder, port, count, *options)
    try:
        yield running
    finally:
        running.process.kill()
        running.process.wait()
        running.process.stdout.close()
        for node in running.nodes.values():
            if node.is_running():
                node.kill()


def typed(line: str, patience_s: float = SECONDS) -> subprocess.CompletedProcess[str]:
    """Run a command line with this environment's installed script."""
    name, *arguments = shlex.split(line)
    return subprocess.run(
        [str(SCRIPTS / name), *arguments],
        capture_output=True,
        text=True,
        env=ENVIRONMENT,
        timeout=patience_s,
        check=False,
    )
