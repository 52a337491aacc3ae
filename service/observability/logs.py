"""Logging: readable on a terminal, JSON lines otherwise. Never log a body, a key or a secret.

Levels: error needs an operator, warning is degraded service that may recover by itself, info is a normal change, and
debug is the detail of retries. `node` is always the node that writes the line; another node is `peer`. A line about a
shard passes `shard`, as `extra` in the standard library's logging, and gets its `term` here.
"""

import asyncio
import atexit
import json
import logging
import os
import stat
import sys
from collections.abc import Callable
from contextlib import suppress
from typing import TextIO

import structlog

from tallymq.service.observability.log_queue import LogQueue

EXIT_WAIT_S = 10.0
"""How long an exit waits for a stalled reader of the log."""
LINE_BYTES_MAX = 1 << 20
"""A longer line from a child process is written in parts."""
THROTTLE_MS = 10_000
LEVELS = {"debug": logging.DEBUG, "info": logging.INFO, "warning": logging.WARNING, "error": logging.ERROR}

_queues: dict[int, LogQueue] = {}
"""The queue of each file descriptor. All writers share it, so that their lines stay in order."""


class Origin:
    """A processor that adds the fields of this process to every line, and the current term to a line about a shard."""

    def __init__(self, **fields: str) -> None:
        self._fields = fields
        self.term_of: Callable[[int], int | None] = lambda _shard: None

    def __call__(self, _logger: object, _method: str, event: structlog.typing.EventDict) -> structlog.typing.EventDict:
        """Return the event with the added fields."""
        shard = event.get("shard")
        if isinstance(shard, int) and (term := self.term_of(shard)) is not None:
            event["term"] = term
        event.update(self._fields)
        return event


def set_up(level: str, stream: TextIO | None = None, origin: Origin | None = None) -> None:
    """Send everything that is logged, by us or a library, to `stream` (standard error)."""
    out = stream or sys.stderr
    shared: list[structlog.typing.Processor] = [
        structlog.contextvars.merge_contextvars,
        origin or Origin(),
        structlog.stdlib.add_log_level,
        structlog.processors.TimeStamper(fmt="iso", utc=True),
    ]
    lines = _Lines(out)
    renderer = _renderer(out)
    if not out.isatty():
        shared.append(structlog.processors.format_exc_info)
    structlog.configure(
        processors=[*shared, renderer],
        wrapper_class=structlog.make_filtering_bound_logger(LEVELS[level]),
        logger_factory=lambda *_: lines,
        cache_logger_on_first_use=False,
    )
    handler = logging.StreamHandler(lines)
    handler.setFormatter(
        structlog.stdlib.ProcessorFormatter(
            foreign_pre_chain=[structlog.stdlib.ExtraAdder(("shard", "peer")), *shared],
            processors=[structlog.stdlib.ProcessorFormatter.remove_processors_meta, renderer],
        )
    )
    logging.basicConfig(handlers=[handler], level=LEVELS[level], force=True)


class LogThrottle:
    """Limits a frequent event to one log line per `THROTTLE_MS`, with a count."""

    def __init__(self) -> None:
        self._logged_ms = 0
        self._count = 0

    def count(self, more: int, now_ms: int) -> int:
        """Count occurrences. Return the count since the last line if a line is due, else 0."""
        self._count += more
        if now_ms - self._logged_ms < THROTTLE_MS:
            return 0
        count, self._count, self._logged_ms = self._count, 0, now_ms
        return count


def write_line(line: str) -> None:
    """Write a line to standard error as it is, after the lines that were logged before."""
    _Lines(sys.stderr).msg(line)


def wait_until_written(timeout_s: float) -> None:
    """Wait for the queued lines. Every exit does this by itself, except `os._exit`."""
    for queue in _queues.values():
        queue.wait_until_written(timeout_s)


def dropped_lines() -> int:
    """Return how many lines were dropped because their reader had stalled."""
    return sum(queue.dropped for queue in _queues.values())


class _Lines:
    """Writes to a stream: a logger for structlog, and a stream for the standard library's handler."""

    def __init__(self, out: TextIO) -> None:
        self._out = out
        self._queue = _queue_of(out)

    def write(self, text: str) -> None:
        """Write a line that has its line break."""
        if self._queue is not None:
            self._queue.write(text)
            return
        # A full disk must not stop a node or its supervisor.
        with suppress(OSError):
            self._out.write(text)
            self._out.flush()

    def msg(self, message: str) -> None:
        """Write a line."""
        self.write(f"{message}\n")

    log = debug = info = warn = warning = msg
    fatal = failure = err = error = critical = exception = msg


def _queue_of(out: TextIO) -> LogQueue | None:
    """Return the queue of a pipe, socket or terminal. A file has no reader to wait for, and is written at once."""
    try:
        descriptor = out.fileno()
        mode = os.fstat(descriptor).st_mode
    except OSError:
        return None
    if not (stat.S_ISFIFO(mode) or stat.S_ISSOCK(mode) or out.isatty()):
        return None
    if not _queues:
        atexit.register(lambda: wait_until_written(EXIT_WAIT_S))
    if descriptor not in _queues:
        _queues[descriptor] = LogQueue(descriptor, _report_drops)
    return _queues[descriptor]


def _report_drops(total: int) -> None:
    structlog.get_logger("tallymq.service").warning("log lines were dropped: their reader stalled", dropped_total=total)


def _renderer(out: TextIO) -> structlog.typing.Processor:
    if out.isatty():
        # The default would print the variables of every function in a traceback: bodies and keys among them.
        return structlog.dev.ConsoleRenderer(exception_formatter=structlog.dev.plain_traceback)
    return structlog.processors.JSONRenderer()


class LogMerger:
    """Merges the logs of child processes into standard error, each line labelled with its process."""

    def __init__(self, stream: TextIO | None = None) -> None:
        out = stream or sys.stderr
        self._out = _Lines(out)
        self._render = _renderer(out)

    async def pass_on(self, process: str, stream: asyncio.StreamReader) -> None:
        """Copy a process's log until it ends."""
        rest = b""
        while chunk := await stream.read(1 << 16):
            *lines, rest = (rest + chunk).split(b"\n")
            if len(rest) > LINE_BYTES_MAX:
                lines, rest = [*lines, rest], b""
            self._write(process, lines)
        self._write(process, [rest])

    def _write(self, process: str, lines: list[bytes]) -> None:
        for line in lines:
            if line:
                self._out.msg(self._named(process, line.decode(errors="replace")))

    def _named(self, process: str, line: str) -> str:
        """Return a line labelled with its process, rendered in this process's log format."""
        try:
            event = json.loads(line)
        except ValueError:
            event = None
        if not isinstance(event, dict):
            return f"{process}: {line}"
        return str(self._render(None, "", {"process": process, **event}))
