"""The table of tasks."""

import json
import traceback
from datetime import datetime
from typing import Any, ClassVar

from django.db import models
from django.utils.module_loading import import_string

from tallymq.django.client import alias
from tallymq.django.tasks.framework import InvalidTask, Task, TaskError, TaskResult, TaskResultStatus, normalize_json

ID_PATTERN = "[0-9a-f]{32}"
JSON_BYTES_MAX = 4 * 1024 * 1024
"""Limit on a task's arguments, and on its return value."""
ERRORS_KEPT = 20
TRACEBACK_LENGTH_MAX = 16_384
STATE_FIELDS = (
    *("status", "started_at", "last_attempted_at", "finished_at", "return_value", "errors", "worker_ids"),
    *("message_offset", "failures", "workers_lost"),
)
"""The fields that workers change."""


class TaskRecord(models.Model):
    """A task with its arguments, status and result.

    JSON is stored as text, because PostgreSQL's jsonb reorders keys and rejects NUL characters.
    """

    id: models.CharField[str, str] = models.CharField(primary_key=True, max_length=32)
    path: models.TextField[str, str] = models.TextField()
    backend: models.TextField[str, str] = models.TextField()
    queue_name: models.CharField[str, str] = models.CharField(max_length=255)
    priority: models.SmallIntegerField[int, int] = models.SmallIntegerField()
    run_after: models.DateTimeField[datetime | None, datetime | None] = models.DateTimeField(null=True)
    arguments: models.TextField[str, str] = models.TextField()
    status: models.CharField[str, str] = models.CharField(max_length=16, default="READY")
    enqueued_at: models.DateTimeField[datetime, datetime] = models.DateTimeField()
    started_at: models.DateTimeField[datetime | None, datetime | None] = models.DateTimeField(null=True)
    last_attempted_at: models.DateTimeField[datetime | None, datetime | None] = models.DateTimeField(null=True)
    finished_at: models.DateTimeField[datetime | None, datetime | None] = models.DateTimeField(null=True)
    return_value: models.TextField[str, str] = models.TextField(default="null")
    errors: models.TextField[str, str] = models.TextField(default="[]")
    worker_ids: models.TextField[str, str] = models.TextField(default="[]")
    message_offset: models.BigIntegerField[int | None, int | None] = models.BigIntegerField(null=True)
    """Where the message was when the task last started. A redrive moves it, which resets the two counts below."""
    failures: models.SmallIntegerField[int, int] = models.SmallIntegerField(default=0)
    workers_lost: models.SmallIntegerField[int, int] = models.SmallIntegerField(default=0)

    objects: ClassVar[models.Manager[TaskRecord]] = models.Manager()

    class Meta:
        """The index finds the results to prune."""

        db_table = "tallymq_task"
        indexes = (models.Index(fields=["status", "finished_at"], name="tallymq_task_finished"),)

    def __str__(self) -> str:
        return f"{self.path} {self.id}"

    def task(self) -> Task[..., Any]:
        """Return the task as it was enqueued. Raises InvalidTask if this process does not have it."""
        return task_at(self.path).using(
            priority=self.priority, queue_name=self.queue_name, run_after=self.run_after, backend=self.backend
        )

    def result(self, task: Task[..., Any]) -> TaskResult[Any]:
        """Return the row as the framework's result."""
        args, kwargs = json.loads(self.arguments)
        result: TaskResult[Any] = TaskResult(
            task=task,
            id=self.id,
            status=TaskResultStatus(self.status),
            enqueued_at=self.enqueued_at,
            started_at=self.started_at,
            last_attempted_at=self.last_attempted_at,
            finished_at=self.finished_at,
            args=args,
            kwargs=kwargs,
            backend=self.backend,
            errors=[TaskError(exception_class_path=path, traceback=text) for path, text in json.loads(self.errors)],
            worker_ids=json.loads(self.worker_ids),
        )
        # The framework has no other way to set it.
        object.__setattr__(result, "_return_value", json.loads(self.return_value))
        return result

    def add_error(self, error: BaseException) -> None:
        """Append an error, and forget the oldest beyond `ERRORS_KEPT`."""
        path = f"{type(error).__module__}.{type(error).__qualname__}"
        text = "".join(traceback.format_exception(error))[-TRACEBACK_LENGTH_MAX:]
        self.errors = json.dumps([*json.loads(self.errors), [path, text]][-ERRORS_KEPT:])

    def last_error_class(self) -> str:
        """Return the path of the latest error's class."""
        return str(json.loads(self.errors)[-1][0])

    def add_worker(self, worker_id: str) -> None:
        """Append the worker of a new attempt."""
        self.worker_ids = json.dumps([*json.loads(self.worker_ids), worker_id])


def records() -> models.QuerySet[TaskRecord]:
    """Return the rows in the database that carries the messages. Routers are bypassed, since a replica may lag."""
    return TaskRecord.objects.using(alias())


def task_at(path: str) -> Task[..., Any]:
    """Import a task. Raises InvalidTask for anything else, so that a row can never name an arbitrary function."""
    try:
        found = import_string(path)
    except ImportError as error:
        raise InvalidTask(f"The task {path} cannot be imported: {error}") from error
    if not isinstance(found, Task):
        raise InvalidTask(f"{path} is not a task. Workers find a task by its function's name: decorate it with @task.")
    return found


def to_json(what: str, value: object) -> str:
    """Encode a value. Raises TypeError or ValueError if it is not JSON, or too large."""
    text = json.dumps(normalize_json(value))
    if len(text) > JSON_BYTES_MAX:
        raise ValueError(f"{what} may take {JSON_BYTES_MAX:,} bytes as JSON, not {len(text):,}.")
    return text
