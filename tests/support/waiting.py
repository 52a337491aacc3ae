"""Waiting for something to become true, with a deadline."""

import asyncio
import os
import signal
import sys
import threading
import time
from collections.abc import Callable
from pathlib import Path

PAUSE_S = 0.05
DEADLINE_S = 60.0
WAIT_S = DEADLINE_S
"""For the calls of the client and of the in-memory broker that wait by themselves."""
SHORT_PAUSE_S = 0.005
"""The polling interval for cheap in-process conditions."""


def wait_for[Found](
    what: str, look: Callable[[], Found | None], timeout_s: float = DEADLINE_S, pause_s: float = PAUSE_S
) -> Found:
    """Poll `look` and return its first truthy result. Raises TimeoutError naming `what`."""
    deadline = time.monotonic() + timeout_s
    pause = threading.Event()
    while True:
        found = look()
        if found:
            return found
        if time.monotonic() > deadline:
            raise TimeoutError(f"{what}: not within {timeout_s:g} s")
        pause.wait(pause_s)


async def until(condition: Callable[[], object], what: str = "", timeout_s: float = DEADLINE_S) -> None:
    """Poll the condition without blocking the event loop. Raises TimeoutError naming `what`."""
    loop = asyncio.get_running_loop()
    deadline = loop.time() + timeout_s
    while not condition():
        if loop.time() > deadline:
            raise TimeoutError(f"{what or condition}: not within {timeout_s:g} s")
        await asyncio.sleep(SHORT_PAUSE_S)


def suspend(pid: int) -> None:
    """Send SIGSTOP and wait until no thread is running. Until one of them takes the signal, the others go on."""
    os.kill(pid, signal.SIGSTOP)
    threads = Path(f"/proc/{pid}/task")

    def stands_still() -> bool:
        if sys.platform != "linux":
            import psutil

            return psutil.Process(pid).status() == psutil.STATUS_STOPPED
        try:
            # The state follows the thread name, which is in parentheses.
            states = [(each / "stat").read_text(encoding="utf-8").rpartition(") ")[2][0] for each in threads.iterdir()]
        except FileNotFoundError, ProcessLookupError:
            return False  # A thread has just ended.
        return "R" not in states

    wait_for(f"process {pid} to stand still", stands_still, pause_s=0.001)
