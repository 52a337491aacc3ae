"""Start, monitor and stop the processes of a workload."""

import resource
import subprocess
import sys
import threading
import time
from collections import deque
from collections.abc import Sequence
from pathlib import Path

from tests.support.secure import Certificates
from tests.support.waiting import wait_for
from tests.workloads.orders import END, STOP

ROOT = Path(__file__).resolve().parents[2]
WINDOW_S = 5.0
STOP_S = 120.0
MEMORY_BYTES_MAX = 4 << 30
PYTHON = (sys.executable, "-X", "faulthandler")
"""faulthandler prints the thread stacks if a library aborts the process, which it may do silently."""


class Client:
    """One workload process and its progress reports."""

    def __init__(self, name: str, module: str, arguments: Sequence[str], folder: Path) -> None:
        self.name = name
        self.history = folder / f"{name}.jsonl"
        self.log = folder / f"{name}.log"
        self._told: deque[tuple[float, int]] = deque(maxlen=1_000)
        self._stopped = threading.Event()
        with self.log.open("wb") as log:
            self.process = subprocess.Popen(
                [*PYTHON, "-m", module, *arguments, "--name", name, "--history", str(self.history)],
                cwd=ROOT,
                env={"PYTHONPATH": str(ROOT), "PYTHONSAFEPATH": "1", "PATH": "/usr/sbin:/usr/bin:/sbin:/bin"},
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=log,
                text=True,
            )
        # Cap memory, so that a leak raises an error with a traceback instead of exhausting the machine.
        resource.prlimit(self.process.pid, resource.RLIMIT_AS, (MEMORY_BYTES_MAX, MEMORY_BYTES_MAX))
        self._listening = threading.Thread(target=self._listen, daemon=True)
        self._listening.start()

    def _listen(self) -> None:
        assert self.process.stdout is not None
        for line in self.process.stdout:
            word, _, count = line.strip().partition(" ")
            if word == "succeeded":
                self._told.append((time.monotonic(), int(count)))
            elif word == "stopped":
                self._stopped.set()

    def order(self, word: str) -> None:
        """Send a command. Raises RuntimeError if the process has exited."""
        self.expect_running()
        assert self.process.stdin is not None
        self.process.stdin.write(word + "\n")
        self.process.stdin.flush()

    def expect_running(self) -> None:
        """Raise RuntimeError with the process's output if it has exited."""
        if self.process.poll() is not None:
            said = self.log.read_text(encoding="utf-8")[-3000:]
            raise RuntimeError(f"{self.name} ended by itself, with {self.process.returncode}: {said}")

    def succeeded(self, since: float = 0.0) -> int:
        """Return the successful operations reported since the monotonic time `since`."""
        told = [(at, count) for at, count in list(self._told) if at >= since]
        return told[-1][1] - (told[0][1] if since else 0) if told else 0

    def wait_stopped(self) -> None:
        """Wait until the process has no operation in flight."""
        wait_for(f"{self.name} stopped", self._is_stopped, STOP_S)

    def _is_stopped(self) -> bool:
        self.expect_running()
        return self._stopped.is_set()

    def end(self) -> None:
        """Tell the process to exit and wait for it."""
        self.order(END)
        if self.process.wait(STOP_S) != 0:
            raise RuntimeError(f"{self.name} failed: {self.log.read_text(encoding='utf-8')[-3000:]}")

    def kill(self) -> None:
        """Kill the process with SIGKILL if it is running."""
        if self.process.poll() is None:
            self.process.kill()
            self.process.wait()


class Load:
    """Producers and consumers of one topic, and an admin client that creates and deletes other topics."""

    def __init__(self, folder: Path, addresses: str, topic: str, queues: int, rate: float, known: Certificates) -> None:
        shown = ["--certificates", str(known.folder / known.name)]
        self.producers = [
            Client(
                f"producer-{number}",
                "tests.workloads.producing",
                [
                    "--url",
                    f"tally://{addresses}",
                    "--topic",
                    topic,
                    "--queues",
                    str(queues),
                    "--rate",
                    str(rate / 2),
                    *shown,
                ],
                folder,
            )
            for number in (1, 2)
        ]
        self.consumers = [
            Client(
                name,
                "tests.workloads.consuming",
                ["--addresses", addresses, "--topic", topic, "--group", group, *how, *shown],
                folder,
            )
            for name, group, *how in (
                ("consumer-1", "workers", "--joins"),
                ("consumer-2", "workers", "--joins"),
                ("auditor", "audit"),
            )
        ]
        self.administrator = Client(
            "administrator", "tests.workloads.administering", ["--addresses", addresses, *shown], folder
        )

    def __enter__(self) -> Load:
        return self

    def __exit__(self, *_: object) -> None:
        for client in self.clients:
            client.kill()

    @property
    def clients(self) -> list[Client]:
        """All processes."""
        return [*self.producers, *self.consumers, self.administrator]

    def rate(self) -> float:
        """Return the producers' successful operations per second over the last WINDOW_S."""
        since = time.monotonic() - WINDOW_S
        return sum(client.succeeded(since) for client in self.producers) / WINDOW_S

    def expect_running(self) -> None:
        """Raise RuntimeError if a client has exited."""
        for client in self.clients:
            client.expect_running()

    def stop(self) -> None:
        """Stop new operations and wait for those in flight. Producers keep answering checks."""
        for client in (*self.producers, self.administrator):
            client.order(STOP)
        for client in (*self.producers, self.administrator):
            client.wait_stopped()

    def end(self) -> None:
        """End all processes, which completes their histories."""
        for client in self.clients:
            client.end()
