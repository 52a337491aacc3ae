"""The runner's side of the protocol: a client's process, and the transactions that are open in it."""

import contextlib
import itertools
import json
import os
import select
import signal
import subprocess
import threading
from collections.abc import Callable, Iterator, Sequence
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from tests.support.waiting import DEADLINE_S, wait_for

Event = dict[str, Any]
POLL_S = 0.01


class ProgramError(Exception):
    """The program has exited, or has broken the protocol."""


class Program:
    """A client's program, which can be killed and launched again. Everything that it reads and writes goes to `log`."""

    def __init__(self, command: Sequence[str], log: Path) -> None:
        self.log = log
        self.lacks: list[str] = []
        self._command = command
        self._process: subprocess.Popen[bytes] | None = None
        self._readers: list[threading.Thread] = []
        self._events: list[Event] = []
        self._problem = ""
        self._numbers = itertools.count(1)

    @property
    def pid(self) -> int:
        return self._process.pid

    @contextlib.contextmanager
    def another(self) -> Iterator[Program]:
        """Yield a second instance of the program, with a log beside this one's."""
        second = Program(self._command, self.log.with_suffix(".second.log"))
        try:
            yield second
        finally:
            second.kill()

    def launch(self) -> None:
        """Start the process, unless it has been started and not killed."""
        if self._process is not None:
            return
        self._events.clear()
        self._problem = ""
        pipe = subprocess.PIPE
        self._process = subprocess.Popen(self._command, stdin=pipe, stdout=pipe, stderr=pipe, start_new_session=True)
        self._readers = [threading.Thread(target=read) for read in (self._read_events, self._read_errors)]
        for reader in self._readers:
            reader.start()
        self.lacks = self.expect(event="hello").get("lacks") or []

    def kill(self) -> None:
        """Send SIGKILL to the process and its children, since the command may be a wrapper."""
        if self._process is None:
            return
        self._note("!", "SIGKILL")
        with contextlib.suppress(BrokenPipeError), self._process:
            os.killpg(self._process.pid, signal.SIGKILL)
            for reader in self._readers:
                reader.join()
        self._process = None

    @contextlib.contextmanager
    def paused(self) -> Iterator[None]:
        os.killpg(self._process.pid, signal.SIGSTOP)
        self._note("!", "SIGSTOP")
        try:
            yield
        finally:
            os.killpg(self._process.pid, signal.SIGCONT)
            self._note("!", "SIGCONT")

    def send(self, command: str, **fields: object) -> None:
        line = json.dumps({"command": command, **fields})
        self._note(">", line)
        pipe = self._process.stdin.fileno()
        writable = select.poll()
        writable.register(pipe, select.POLLOUT)
        unsent = memoryview(line.encode() + b"\n")
        with contextlib.suppress(BrokenPipeError):  # The next wait reports the exit.
            while unsent:
                if not writable.poll(DEADLINE_S * 1_000):
                    raise ProgramError(f"the program has not read its stdin for {DEADLINE_S:.0f} s")
                # A writable pipe takes this much without blocking.
                unsent = unsent[os.write(pipe, unsent[: select.PIPE_BUF]) :]

    def peek(self, **fields: object) -> Event | None:
        """Return the oldest event that has these fields and has not been taken."""
        return next(iter(self.peek_all(**fields)), None)

    def peek_all(self, **fields: object) -> list[Event]:
        return [event for event in self._events if fields.items() <= event.items()]

    def forget(self, **fields: object) -> None:
        for event in self.peek_all(**fields):
            self._events.remove(event)

    def take(self, **fields: object) -> Event | None:
        if event := self.peek(**fields):
            self._events.remove(event)
        return event

    def expect(self, **fields: object) -> Event:
        return self.wait_for(json.dumps(fields), lambda: self.take(**fields))

    def wait_for[Found](
        self, what: str, look: Callable[[], Found | None], pause_s: float = POLL_S, timeout_s: float = DEADLINE_S
    ) -> Found:
        """Return the first truthy result of `look`. Raises TimeoutError, or ProgramError if waiting is pointless."""

        def look_while_alive() -> Found | None:
            problem = self._problem
            found = look()
            if problem and not found:
                raise ProgramError(f"the program {problem} while the runner waited for {what}")
            return found

        return wait_for(what, look_while_alive, timeout_s, pause_s)

    def begin(self, label: str, **fields: object) -> Transaction:
        """Open a sender's transaction."""
        transaction = Transaction(self, f"t{next(self._numbers)}", label)
        transaction.run("begin", **fields)
        return transaction

    def call(self, command: str, **fields: object) -> Transaction:
        """Start a `send` or a `read`, which has no steps and only an outcome."""
        call = Transaction(self, f"c{next(self._numbers)}", command)
        call.send(command, **fields)
        return call

    def health(self) -> Event:
        self.send("health")
        return self.expect(event="health")

    def flush(self, timeout_ms: int) -> bool:
        """Return whether the client's flush has finished."""
        identifier = f"f{next(self._numbers)}"
        self.send("flush", id=identifier, timeout_ms=timeout_ms)
        return self.expect(event="flushed", id=identifier)["finished"]

    def take_handler(self, **fields: object) -> Transaction | None:
        """Return the transaction of a handler that waits for its first command."""
        event = self.take(event="handling", **fields)
        return event and Transaction(self, event["id"], event["label"], event)

    def handler(self, **fields: object) -> Transaction:
        return self.wait_for(f"a call of the handler {fields or ''}", lambda: self.take_handler(**fields))

    def _read_events(self) -> None:
        for line in self._process.stdout:
            self._note("<", line.decode(errors="replace"))
            try:
                self._events.append({**json.loads(line)})
            except ValueError, TypeError:
                self._problem = f"wrote {line[:80]!r} to stdout, which is no JSON object,"
        self._problem = self._problem or "exited"

    def _read_errors(self) -> None:
        for line in self._process.stderr:
            self._note(" ", line.decode(errors="replace"))

    def _note(self, sign: str, text: str) -> None:
        with self.log.open("a", encoding="utf-8") as log:
            log.write(f"{datetime.now(UTC):%H:%M:%S.%f} {sign} {text.rstrip()}\n")


class Transaction:
    """A sender's or a handler's transaction. Its row and its messages carry its label. A sender's attempt is 0."""

    def __init__(self, program: Program, identifier: str, label: str, event: Event | None = None) -> None:
        self.label = label
        self.event = event or {}
        self.attempt = self.event.get("attempt", 0)
        self._program = program
        self._id = identifier

    def send(self, command: str, **fields: object) -> None:
        self._program.send(command, id=self._id, **fields)

    def take_ready(self) -> Event | None:
        return self._program.take(event="ready", id=self._id)

    def run(self, command: str, **fields: object) -> str | None:
        """Run a step, and return its error if it has failed."""
        self.send(command, **fields)
        event = self._program.wait_for(f"{command} in {self._id}", lambda: self.take_ready() or self._end())
        return event.get("error")

    def sql(self, statement: str) -> str | None:
        return self.run("sql", sql=statement)

    def write(self) -> str | None:
        return self.sql(f"INSERT INTO effect (label) VALUES ('{self.label}')")

    def publish(self, topic: str, key: str = "") -> str | None:
        return self.run("publish", topic=topic, key=key or self.label, label=self.label)

    def apply(self, *topics: str, key: str = "") -> None:
        """Do what a correct application does: write the row, publish to each topic, and let any error escape."""
        has_failed = self.write() or any(self.publish(topic, key) for topic in topics)
        self.send("throw" if has_failed else "return")

    def is_over(self) -> bool:
        """Return whether a sender's call has ended, or a handler has been called again with the same message."""
        return bool(self._program.peek(event="handling", label=self.label) if self.attempt else self._end())

    def outcome(self) -> str:
        """Wait for the end of a sender's call."""
        return self._program.wait_for(f"the end of {self._id}", self._end)["outcome"]

    def error(self) -> str:
        """Wait for the end of a sender's call, and return its error, if it has one."""
        self.outcome()
        return self._end().get("error") or ""

    def _end(self) -> Event | None:
        return self._program.peek(event="ended", id=self._id)
