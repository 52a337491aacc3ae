"""Runs tasks: one consumer for each queue, whose handler moves a task's row through its states."""

import contextlib
import logging
import os
import socket
import time
from collections.abc import Collection, Iterator
from datetime import timedelta
from typing import Annotated, Any, NoReturn

import msgspec
from django.db import Error, connections
from django.db.models import F
from django.utils import timezone

from tallymq._consume.handlers import describe_error
from tallymq._consume.inbox_outage import NotReady
from tallymq._db import errors
from tallymq._db.adapter import adapter_of, drive
from tallymq._db.txn_table import replicate_by_fence
from tallymq._inbox.causes import Cause, Held
from tallymq.django.client import alias, consumer
from tallymq.django.tasks.attempts import Attempt, running
from tallymq.django.tasks.backend import TallyBackend
from tallymq.django.tasks.framework import (
    DEFAULT_TASK_QUEUE_NAME,
    InvalidTask,
    TaskContext,
    TaskResult,
    TaskResultStatus,
    signals,
    task_backends,
)
from tallymq.django.tasks.models import ID_PATTERN, STATE_FIELDS, TaskRecord, records, to_json
from tallymq.django.tasks.options import Options
from tallymq.django.transactions import atomic
from tallymq.exceptions import ConfigurationError
from tallymq.types import Message, Reject

log = logging.getLogger("tallymq")

WORKERS_LOST_MAX = 3
PRUNE_INTERVAL_S = 60.0
PRUNE_ROWS_MAX = 500


class WorkerLost(Exception):
    """Recorded for an attempt that left no result: its worker died, or could not reach the database."""


def register(queue_names: Collection[str] = ()) -> list[str]:
    """Register consumers for these queues, or for all that the settings list. Return their topics.

    Raises:
        ConfigurationError: An option is invalid, or no backend has one of the queues.
    """
    topics, missing = [], set(queue_names)
    for backend in task_backends.all():
        if not isinstance(backend, TallyBackend):
            continue
        for name in sorted(set(queue_names) or backend.queues or [DEFAULT_TASK_QUEUE_NAME]):
            if not backend.queues or name in backend.queues:
                topics.append(register_queue(backend, name))
                missing.discard(name)
    if missing:
        raise ConfigurationError(f"No TallyMQ backend in settings.TASKS has the queue {min(missing)!r}.")
    return topics


def register_queue(backend: TallyBackend, name: str) -> str:
    """Register the consumer of a queue, and return its topic. Raises ConfigurationError."""
    options, topic = Options.of(backend.options), backend.topic(name)
    consumer(
        topic,
        group=backend.group,
        inbox=False,
        concurrency=options.concurrency,
        # A task that waits in this worker could be neither overtaken nor run by an idle one.
        prefetch=options.concurrency,
        retry=options.retry(),
        lease_s=options.lease_s,
    )(Runner(backend, options).handle)
    return topic


class Runner:
    """Runs the tasks of one queue, in several threads."""

    def __init__(self, backend: TallyBackend, options: Options) -> None:
        self._backend = backend
        self._options = options
        self._prune_time = 0.0

    def handle(self, message: Message) -> None:
        """Run the task that a message names, unless it has succeeded. A failed task becomes a dead letter."""
        record = self._start(message)
        if record.status == TaskResultStatus.SUCCESSFUL:
            return
        if record.status == TaskResultStatus.FAILED:
            self._give_up(record)
        try:
            with running(record) as attempt:
                # A handler that runs again enqueues the same task under a new id.
                origin = message.original_outbox_id if message.is_derived else record.id
                cause = Cause(self._backend.group, origin, repeat=message.repeat, rerun_ms=message.rerun_time_ms)
                record = self._run(attempt, cause)
        except BaseException as error:
            if attempt.is_interrupted or isinstance(error, NotReady):
                raise
            record = self._record_failure(record.id, error)
            if isinstance(error, Held):
                self._announce(record)
                raise
            if record.status == TaskResultStatus.READY:
                raise
            if record.status == TaskResultStatus.FAILED:
                # Inside the except block, from which the framework's receiver logs the traceback.
                self._give_up(record)
        self._announce(record)
        self._prune()

    def _start(self, message: Message) -> TaskRecord:
        """Mark the task as running, unless it has finished or has lost too many workers."""
        with _locked(_task_id(message)) as record:
            if record.status == TaskResultStatus.SUCCESSFUL:
                return record
            if record.message_offset != message.offset:
                record.status, record.message_offset, record.finished_at = TaskResultStatus.READY, message.offset, None
                record.failures = record.workers_lost = 0
            if record.status == TaskResultStatus.RUNNING:
                record.workers_lost += 1
                record.add_error(WorkerLost("The worker ended, or lost its database, while it ran the task."))
                if record.workers_lost >= WORKERS_LOST_MAX:
                    record.status, record.finished_at = TaskResultStatus.FAILED, timezone.now()
            if record.status != TaskResultStatus.FAILED:
                record.status, record.last_attempted_at = TaskResultStatus.RUNNING, timezone.now()
                record.started_at = record.started_at or record.last_attempted_at
                record.add_worker(f"{socket.gethostname()[:48]}-{os.getpid()}")
        return record

    def _run(self, attempt: Attempt, cause: Cause) -> TaskRecord:
        """Call the task and store its return value: with ATOMIC, in one transaction that holds the row's lock."""
        started = attempt.record
        result = started.result(started.task())
        signals.task_started.send_robust(type(self._backend), task_result=result)
        returned = None if self._options.atomic else _call(result)
        with cause.on(connections[alias()]), _locked(started.id) as record:
            if record.status != TaskResultStatus.SUCCESSFUL:
                if returned is None:
                    with attempt.interruptible():
                        returned = _call(result)
                cause.end_call()
                record.return_value = returned
                record.status, record.finished_at = TaskResultStatus.SUCCESSFUL, timezone.now()
        return record

    def _record_failure(self, task_id: str, error: BaseException) -> TaskRecord:
        """Count a failed attempt, unless the task has succeeded: in another worker, or by a COMMIT without a reply."""
        with _locked(task_id) as record:
            if record.status != TaskResultStatus.SUCCESSFUL:
                record.add_error(error)
                record.status, record.failures = TaskResultStatus.READY, record.failures + 1
                if record.failures >= self._options.attempts or isinstance(error, Held):
                    record.status, record.finished_at = TaskResultStatus.FAILED, timezone.now()
        return record

    def _give_up(self, record: TaskRecord) -> NoReturn:
        self._announce(record)
        raise Reject(record.last_error_class())

    def _announce(self, record: TaskRecord) -> None:
        try:
            result = record.result(record.task())
        except InvalidTask as error:
            log.error("Task %s cannot run in this worker: %s", record.id, error)
        else:
            signals.task_finished.send_robust(type(self._backend), task_result=result)

    def _prune(self) -> None:
        """Delete a page of old results: once in an interval, and after each task while the pages are full."""
        kept_ms = self._options.results_kept_ms()
        if kept_ms is None or time.monotonic() < self._prune_time:
            return
        self._prune_time = time.monotonic() + PRUNE_INTERVAL_S
        before = timezone.now() - timedelta(milliseconds=kept_ms)
        old = records().filter(status=TaskResultStatus.SUCCESSFUL, finished_at__lt=before, backend=self._backend.alias)
        try:
            page = list(old.values_list("id", flat=True)[:PRUNE_ROWS_MAX])
            records().filter(id__in=page).delete()
        except Error as error:
            log.warning("Could not delete old task results: %s", describe_error(error))
        else:
            if len(page) == PRUNE_ROWS_MAX:
                self._prune_time = 0.0


class _Named(msgspec.Struct):
    """The body of a task's message."""

    id: Annotated[str, msgspec.Meta(pattern=rf"\A{ID_PATTERN}\Z")]


def _task_id(message: Message) -> str:
    try:
        return msgspec.json.decode(message.body, type=_Named).id
    except msgspec.DecodeError:
        raise Reject("The message does not name a task.") from None


@contextlib.contextmanager
def _locked(task_id: str) -> Iterator[TaskRecord]:
    """Lock a task's row in a transaction, and save it at the end."""
    connection = connections[alias()]
    if connection.connection is not None and not connection.is_usable():
        # It broke in the task, or the server closed it while a long task did not use it.
        connection.close()
    row = records().filter(id=task_id)
    with atomic():
        # An update locks in every database. SQLite has no SELECT FOR UPDATE.
        try:
            is_found = row.update(status=F("status"))
        except Error as error:
            if not errors.is_read_only(error):
                raise
            adapter_of(connection).invalidate(connection)
            raise NotReady("The database is read-only, as an old primary is after a failover.") from error
        if not is_found:
            raise Reject("The table has no such task: it was deleted, or the database was restored from a backup.")
        # On MySQL, a plain read would take the snapshot that an ATOMIC task then reads from.
        record = row.select_for_update().get()
        if record.finished_at is not None:
            # MySQL does not replicate an update that changes nothing.
            adapter = adapter_of(connection)
            drive(adapter, connection, replicate_by_fence(adapter.dialect))
        yield record
        record.save(update_fields=STATE_FIELDS)


def _call(result: TaskResult[Any]) -> str:
    """Call a task, and return its return value as JSON."""
    context = [TaskContext(task_result=result)] if result.task.takes_context else []
    return to_json("A task's return value", result.task.call(*context, *result.args, **result.kwargs))
