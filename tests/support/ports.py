"""Free ports of this machine."""

import fcntl
import os
import random
import socket
import tempfile
from functools import cache
from pathlib import Path

# Stay below the ephemeral port range, so that an outgoing connection cannot take a reserved port.
PORT_MIN, PORT_MAX = 20_000, 32_000
ATTEMPTS_MAX = 1_000

_given: set[int] = set()


@cache
def _claims() -> int:
    """Open the lock file. A process reserves a port until it exits by locking the byte at that offset."""
    # Prefer a machine-wide path, so that runs with different TMPDIRs do not take each other's ports.
    memory = Path("/dev/shm")
    path = (memory if memory.is_dir() else Path(tempfile.gettempdir())) / f"tallymq-test-ports-{os.getuid()}"
    return os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)


def free_port() -> int:
    """Reserve and return an unused port that no test process has reserved. Raises OSError if none is found.

    The reservation outlasts a node's restart, so no other test can take the port in between.
    """
    chooser = random.SystemRandom()
    for _ in range(ATTEMPTS_MAX):
        port = chooser.randrange(PORT_MIN, PORT_MAX)
        if port in _given or not _claimed(port):
            continue
        _given.add(port)
        with socket.socket(socket.AF_INET, socket.SOCK_STREAM) as listener:
            try:
                listener.bind(("127.0.0.1", port))
            except OSError:
                continue
        return port
    raise OSError("no free port found")


def free_port_before(*distances: int) -> int:
    """Reserve a port and those at `distances` above it, for a program that derives its ports from one."""
    for _ in range(ATTEMPTS_MAX):
        port = free_port()
        if all(_claimed(port + distance) and _is_unused(port + distance) for distance in distances):
            _given.update(port + distance for distance in distances)
            return port
    raise OSError("no free ports found")


def _is_unused(port: int) -> bool:
    with socket.socket(socket.AF_INET, socket.SOCK_STREAM) as listener:
        try:
            listener.bind(("127.0.0.1", port))
        except OSError:
            return False
    return port not in _given


def _claimed(port: int) -> bool:
    try:
        fcntl.lockf(_claims(), fcntl.LOCK_EX | fcntl.LOCK_NB, 1, port)
    except OSError:
        return False
    return True


def free_ports(count: int) -> list[int]:
    """Reserve `count` distinct ports."""
    return sorted(free_port() for _ in range(count))
