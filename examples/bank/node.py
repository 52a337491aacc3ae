"""Run local nodes on free ports, kill them, and restart them on the same ports."""

import os
import socket
import subprocess
import sys
import time
import urllib.error
import urllib.request
from pathlib import Path

READY_S = 120.0

CONFIGURATION = """\
node = "{name}"
data = "{data}"
listen = "127.0.0.1:{ports[0]}"
listen_peers = "127.0.0.1:{ports[1]}"
listen_metrics = "127.0.0.1:{ports[2]}"
# A demo is in a hurry: ask early what became of a transaction, and ask others soon after a producer is gone.
check_after_ms = 1000
orphan_after_ms = 500
free_bytes_min = 67108864
# The defaults suit a server: whatever the retention, a node would free nothing until its log exceeds 1 GiB.
log_kept_bytes = "16MiB"
segment_bytes = "8MiB"
ballast_bytes = "8MiB"
compaction_share_percent = 50
"""
MEMBER = """
[[members]]
node = "{name}"
client = "127.0.0.1:{ports[0]}"
peer = "127.0.0.1:{ports[1]}"
"""


def free_ports(count: int) -> list[int]:
    """Return `count` unused ports."""
    sockets = [socket.create_server(("127.0.0.1", 0)) for _ in range(count)]
    ports = [each.getsockname()[1] for each in sockets]
    for each in sockets:
        each.close()
    return ports


class DemoNode:
    """A `tallymqd` process with its own data directory."""

    def __init__(self, folder: Path, name: str = "demo", ports: list[int] | None = None, members: str = "") -> None:
        folder.mkdir()
        self._configuration = folder / "node.toml"
        self._log = folder / "log.txt"
        ports = ports or free_ports(3)
        self.address = f"127.0.0.1:{ports[0]}"
        self.console = f"http://127.0.0.1:{ports[2]}/"
        self._health = f"{self.console}health"
        text = CONFIGURATION.format(name=name, data=(folder / "data").as_posix(), ports=ports) + members
        self._configuration.write_text(text, encoding="utf-8")
        self._process: subprocess.Popen[bytes] | None = None

    def start(self) -> float:
        """Start the node and return the seconds it took to become ready. Raises RuntimeError if it does not."""
        began = time.monotonic()
        command = [sys.executable, "-m", "tallymq.service", "--config", str(self._configuration)]
        with self._log.open("ab") as log:
            self._process = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, env=environment()
            )
        while not self._is_ready():
            if self._process.poll() is not None or time.monotonic() - began > READY_S:
                raise RuntimeError(f"the node did not become ready; it said:\n{self._log.read_text(errors='replace')}")
            time.sleep(0.05)
        return time.monotonic() - began

    def kill(self) -> None:
        """Kill the node with SIGKILL."""
        if self._process is not None and self._process.poll() is None:
            self._process.kill()
            self._process.wait()

    def _is_ready(self) -> bool:
        try:
            with urllib.request.urlopen(self._health, timeout=5) as reply:
                return bool(reply.status == 200)
        except urllib.error.URLError, OSError:
            return False


def cluster_of(folder: Path, count: int) -> list[DemoNode]:
    """Return the nodes of one cluster. Start them at the same time: none is ready without a majority."""
    free = free_ports(3 * count)
    ports = {f"node-{place + 1}": free[place::count] for place in range(count)}
    members = "".join(MEMBER.format(name=name, ports=own) for name, own in ports.items())
    return [DemoNode(folder / name, name, own, members) for name, own in ports.items()]


def environment() -> dict[str, str]:
    """Return the environment without TALLYMQ_ settings, which may be meant for another node."""
    return {name: value for name, value in os.environ.items() if not name.startswith("TALLYMQ_")}
