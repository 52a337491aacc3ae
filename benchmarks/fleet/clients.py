"""Runs a fleet of Go clients in one process. Each has its own connections, so the nodes see separate processes."""

import subprocess
import tempfile
from collections.abc import Collection, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from tests.support.nodes import Cluster
from tests.support.waiting import wait_for

TOPICS = tuple(f"service-{number}" for number in range(20))
RATE = 50
"""The transactions that the whole fleet sends in a second."""
READY_S = 300.0


@dataclass
class Fleet:
    """The running load generator, and the file to which it reports."""

    process: subprocess.Popen[bytes]
    output: Path

    def times(self, event: str, topics: Collection[str] | None = None) -> list[float]:
        """Return the Unix times of "ready", "handled" or "failed". Raises RuntimeError if the generator has ended."""
        if self.process.poll() is not None:
            raise RuntimeError(f"the load generator ended with {self.process.returncode}")
        lines = map(str.split, self.output.read_text().split("\n")[:-1])
        return sorted(
            int(ms) / 1e3 for kind, topic, ms in lines if kind == event and (topics is None or topic in topics)
        )


@contextmanager
def running_fleet(
    program: Path, cluster: Cluster, clients: int, *, at_once: bool = False, sends: bool = True
) -> Iterator[Fleet]:
    """Yield a fleet once each of its clients has sent a transaction. `clients` is at least one for each topic."""
    flags = {
        "address": cluster.addresses,
        "clients": clients,
        "services": len(TOPICS),
        "connecting": clients if at_once else 1,
        "interval": f"{1 / RATE if sends else 0}s",
    }
    command = [str(program), *(f"-{name}={value}" for name, value in flags.items()), "fleet"]
    with tempfile.NamedTemporaryFile() as output, subprocess.Popen(command, stdout=output) as process:
        try:
            fleet = Fleet(process, Path(output.name))
            wait_for("the fleet", lambda: fleet.times("ready"), READY_S)
            yield fleet
        finally:
            process.kill()
