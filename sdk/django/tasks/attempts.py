"""The attempts that a worker is running, so that an orderly stop can tell them from those that a crash leaves."""

import contextlib
import logging
import threading
import time
from collections.abc import Callable, Iterator

from django.db import connections
from django.db.backends.base.base import BaseDatabaseWrapper

from tallymq._consume.handlers import describe_error
from tallymq.django.client import alias
from tallymq.django.tasks.framework import TaskResultStatus
from tallymq.django.tasks.models import TaskRecord, records

log = logging.getLogger("tallymq")

STATEMENT_WAIT_S = 5.0
"""How long a stopping worker waits for the current statements of its ATOMIC tasks."""


class Interrupted(BaseException):
    """Ends a task whose worker has stopped. It is no Exception, so that the task does not catch it and go on."""


class Attempt:
    """One run of a task. Its thread and the thread that stops the worker share it."""

    def __init__(self, record: TaskRecord) -> None:
        self.record = record
        self.is_interrupted = False
        self._connection: BaseDatabaseWrapper | None = None
        self._connection_lock = threading.RLock()

    @contextlib.contextmanager
    def interruptible(self) -> Iterator[None]:
        """Let `roll_back` end the open transaction between two statements. The block then raises Interrupted."""
        connection = connections[alias()]
        with self._unless_interrupted():
            self._connection = connection
        try:
            with connection.execute_wrapper(self._execute):
                yield
        finally:
            with self._connection_lock:
                self._connection = None
                if self.is_interrupted:
                    raise Interrupted

    def roll_back(self, deadline: float) -> None:
        """End the transaction of an interrupted ATOMIC task, which locks its row. Raises TimeoutError."""
        if not self._connection_lock.acquire(timeout=max(0, deadline - time.monotonic())):
            raise TimeoutError("its statement is still running")
        try:
            if self._connection is not None:
                self._connection.connection.rollback()
                if self._connection.vendor == "sqlite":
                    # Otherwise a statement that bypasses Django would commit by itself.
                    self._connection.connection.execute("BEGIN")
        finally:
            self._connection_lock.release()

    def _execute(self, execute: Callable[..., object], *arguments: object) -> object:
        with self._unless_interrupted():
            return execute(*arguments)

    @contextlib.contextmanager
    def _unless_interrupted(self) -> Iterator[None]:
        with self._connection_lock:
            if self.is_interrupted:
                raise Interrupted
            yield


_running: set[Attempt] = set()


@contextlib.contextmanager
def running(record: TaskRecord) -> Iterator[Attempt]:
    """Track an attempt."""
    _running.add(attempt := Attempt(record))
    try:
        yield attempt
    finally:
        _running.discard(attempt)


def interrupt_all() -> None:
    """After the client has closed: make the unfinished tasks READY, so that they do not count a lost worker."""
    attempts, deadline = list(_running), time.monotonic() + STATEMENT_WAIT_S
    for attempt in attempts:
        attempt.is_interrupted = True
    # All transactions end first, since on SQLite any of them blocks the updates.
    unlocked = []
    for attempt in attempts:
        with _or_warn(attempt.record):
            attempt.roll_back(deadline)
            unlocked.append(attempt.record)
    for record in unlocked:
        with _or_warn(record):
            row = records().filter(id=record.id, status=TaskResultStatus.RUNNING, worker_ids=record.worker_ids)
            row.update(status=TaskResultStatus.READY)


@contextlib.contextmanager
def _or_warn(record: TaskRecord) -> Iterator[None]:
    try:
        yield
    except Exception as error:  # noqa: BLE001 - any driver's
        log.warning("Task %s will count this stop as a lost worker: %s", record.id, describe_error(error))
