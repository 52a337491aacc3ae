"""Start `tallymqd` and `tallymq` as forks of a process that has already imported them.

Imports are nine tenths of the CPU time that a start takes. A fork is a process of its own, with its own arguments,
environment and exit code, but it ignores variables that only a new interpreter reads, such as PYTHONPATH.
"""

import atexit
import contextlib
import functools
import json
import os
import select
import signal
import socket
import subprocess
import sys
import tempfile
import threading
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import IO

from tests.support import newest

SERVER = ("tallymq.service.__main__", "tallymq.service.server.node_program")
CLI = ("tallymq.cli.program", "tallymq.cli.authority", "tallymq.client")
NUMBER_BYTES = 12

enabled = False
"""Set by conftest.py for the tests of CI. Soak tests, fault tests and benchmarks always start a new interpreter."""
_starting_server = threading.Lock()
"""`functools.cache` would let each of several threads start a server."""


@functools.cache
def _fork_server(modules: tuple[str, ...], _copy: int) -> socket.socket:
    ours, theirs = socket.socketpair()
    with theirs:
        server = subprocess.Popen(
            [sys.executable, "-P", Path(__file__).with_name("fork_server_program.py"), *modules],
            stdin=theirs,
            stdout=subprocess.DEVNULL,
            # aiohttp reads the system's certificate authorities twice on import, and no test needs them.
            env={**os.environ, "SSL_CERT_FILE": os.devnull},
        )
    for step in (ours.close, server.wait, server.kill):
        atexit.register(step)
    return ours


class Fork:
    """A forked program, with the part of `subprocess.Popen` that signals it and waits for it."""

    def __init__(self, arguments: Sequence[str], connection: socket.socket) -> None:
        self.args = arguments
        self.returncode: int | None = None
        self._connection = connection
        self._pid: int | None = None
        self._lock = threading.Lock()

    @property
    def pid(self) -> int:
        """The process id. For the first fork of a server this waits for the imports."""
        self._receive(wait_for_pid=True)
        return self._pid

    def poll(self) -> int | None:
        self._receive(wait_for_pid=False)
        return self.returncode

    def wait(self, timeout: float | None = None) -> int:
        with self._lock:
            connection = None if self.returncode is not None else self._connection.dup()
        if connection is not None:
            with connection:
                ended = select.poll()
                ended.register(connection, select.POLLHUP)
                ended.poll(None if timeout is None else timeout * 1_000)
        if self.poll() is None:
            raise subprocess.TimeoutExpired(self.args, timeout)
        return self.returncode

    def send_signal(self, number: int) -> None:
        pid = self.pid
        if self.poll() is None:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, number)

    def terminate(self) -> None:
        self.send_signal(signal.SIGTERM)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)

    def _receive(self, *, wait_for_pid: bool) -> None:
        with self._lock, contextlib.suppress(BlockingIOError):
            if self._pid is None:
                self._pid = self._number(0 if wait_for_pid else socket.MSG_DONTWAIT)
            if self.returncode is None:
                self.returncode = self._number(socket.MSG_DONTWAIT)
                self._connection.close()

    def _number(self, flags: int) -> int:
        if not (text := self._connection.recv(NUMBER_BYTES, flags)):
            raise RuntimeError(f"the fork server of {self.args} has exited")
        return int(text)


def start(
    modules: tuple[str, ...],
    arguments: Sequence[str | Path],
    streams: Sequence[IO[bytes]],
    environment: Mapping[str, str],
    folder: Path | None = None,
    copy: int = 0,
) -> Fork | subprocess.Popen[bytes]:
    """Start Python with `-m MODULE ...` or `-P SCRIPT ...`, and with files for stdin, stdout and stderr.

    Forks with the same `modules` and `copy` share the seed of their string hashes.
    """
    words = [str(word) for word in arguments]
    if not enabled:
        stdin, stdout, stderr = streams
        command = [newest.SERVER_PYTHON if modules == SERVER else sys.executable, "-P", *words]
        return subprocess.Popen(command, stdin=stdin, stdout=stdout, stderr=stderr, env=environment, cwd=folder)
    ours, theirs = socket.socketpair()
    with _starting_server:
        server = _fork_server(modules, copy)
    with theirs:
        socket.send_fds(server, [b"."], [each.fileno() for each in (theirs, *streams)])
    request = {"arguments": words, "environment": dict(environment), "folder": str(folder or Path.cwd())}
    ours.sendall(json.dumps(request).encode() + b"\n")
    return Fork(words, ours)


def run_cli(*words: object, timeout_s: float = 120.0) -> subprocess.CompletedProcess[str]:
    """Run `tallymq` to its end, without input."""
    return run(CLI, ["-m", "tallymq.cli", *map(str, words)], None, timeout_s)


def run_server(*words: object, folder: Path | None = None, timeout_s: float = 300.0) -> subprocess.CompletedProcess:
    """Run `tallymqd` to its end, without input."""
    return run(SERVER, ["-m", "tallymq.service.entry", *map(str, words)], folder, timeout_s)


def run(
    modules: tuple[str, ...], arguments: list[str], folder: Path | None, timeout_s: float
) -> subprocess.CompletedProcess[str]:
    """Like `start`, but run the program to its end, without input."""
    with contextlib.ExitStack() as stack:
        streams = [stack.enter_context(tempfile.TemporaryFile()) for _ in range(3)]
        process = start(modules, arguments, streams, os.environ, folder)
        try:
            process.wait(timeout_s)
        finally:
            process.kill()
        for stream in streams:
            stream.seek(0)
        _, output, errors = (stream.read().decode() for stream in streams)
    return subprocess.CompletedProcess(arguments, process.returncode, output, errors)
