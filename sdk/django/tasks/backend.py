"""Enqueues tasks and reads their results."""

import bisect
import re
import secrets
from collections.abc import Iterator
from typing import Any

from django.core import checks
from django.db import connections
from django.utils import timezone

from tallymq._base.records import check_name
from tallymq.django.client import alias, tally
from tallymq.django.tasks.framework import BaseTaskBackend, Task, TaskResult, TaskResultDoesNotExist, signals
from tallymq.django.tasks.models import ID_PATTERN, TaskRecord, records, task_at, to_json
from tallymq.django.tasks.options import Options
from tallymq.django.tasks.topics import create_on_first_use
from tallymq.django.transactions import atomic, publish, publishing, require_no_other_block
from tallymq.exceptions import ConfigurationError, TallyError
from tallymq.types import MessageOptions

PRIORITY_STEPS = (-49, -9, 0, 1, 2, 5, 10, 25, 75)
"""The lowest task priority of the broker's priorities 1 to 9. The steps are finest among the most common numbers."""


class TallyBackend(BaseTaskBackend):
    """A task backend whose `enqueue` takes effect if and only if the open transaction commits.

    It uses the client and the database of settings.TALLYMQ. `Options` describes its OPTIONS.

    Example:
        TASKS = {"default": {"BACKEND": "tallymq.django.tasks.backend.TallyBackend", "OPTIONS": {"ATOMIC": True}}}
    """

    supports_async_task = True
    supports_defer = True
    supports_get_result = True
    supports_priority = True

    @property
    def group(self) -> str:
        """The workers' consumer group. It derives from the producer group, whose members share the table of tasks."""
        producers = tally().settings.group
        if not producers:
            raise ConfigurationError(
                'Tasks need settings.TALLYMQ["SERVICE"] or ["GROUP"].', hint="Use the name of the project."
            )
        return f"{producers}.tasks" if self.alias == "default" else f"{producers}.tasks-{self.alias}"

    def topic(self, queue_name: str) -> str:
        """Return the topic of a task queue. Raises TallyError if the queue's name does not make a valid one."""
        return check_name(f"{self.group}.{queue_name}", "topic")

    def enqueue(self, task: Task[..., Any], args: Any, kwargs: Any) -> TaskResult[Any]:  # noqa: ANN401 - Django's own
        """Store the task with the open transaction, or in one of its own.

        Raises:
            TypeError: An argument is not JSON.
            ValueError: The arguments are too large.
            TallyError: The message could not be stored, and the task is not enqueued. After any error, the open
                transaction cannot commit, unless the error leaves a nested block around the call.
        """
        with publishing(connections[alias()]):
            record = self._store(task, args, kwargs)
        result = record.result(task)
        signals.task_enqueued.send(type(self), task_result=result)
        return result

    def _store(self, task: Task[..., Any], args: object, kwargs: object) -> TaskRecord:
        self.validate_task(task)
        task_at(task.module_path)
        record = TaskRecord(
            id=secrets.token_hex(16),
            path=task.module_path,
            backend=self.alias,
            queue_name=task.queue_name,
            priority=int(task.priority),
            run_after=task.run_after,
            arguments=to_json("A task's arguments", [args, kwargs]),
            enqueued_at=timezone.now(),
        )
        topic = self.topic(task.queue_name)
        if not (connection := connections[alias()]).in_atomic_block:
            require_no_other_block(connection)
        create_on_first_use(tally(), topic)
        with atomic():
            record.save(using=alias(), force_insert=True)
            publish(topic, {"id": record.id, "task": record.path}, **_message_options(record))
        return record

    def get_result(self, result_id: str) -> TaskResult[Any]:
        """Return a task's current state.

        Raises:
            TaskResultDoesNotExist: There is no such task, its transaction has not committed, or it was pruned.
        """
        # Ids often come from a URL, and some text cannot even be sent to the database.
        record = records().filter(id=result_id).first() if re.fullmatch(ID_PATTERN, str(result_id)) else None
        if record is None:
            raise TaskResultDoesNotExist(result_id)
        return record.result(record.task())

    def check(self, **_options: Any) -> Iterator[checks.CheckMessage]:  # noqa: ANN401 - Django's own
        """Yield the errors in the backend's settings."""
        try:
            Options.of(self.options)
            for queue_name in self.queues or ["default"]:
                self.topic(queue_name)
        except TallyError as error:
            message = f"settings.TASKS[{self.alias!r}]: {error.message}"
            yield checks.Error(message, hint=error.hint, id=f"tallymq.{error.code}")


def _message_options(record: TaskRecord) -> MessageOptions:
    options: MessageOptions = {"keys": [record.id], "priority": bisect.bisect(PRIORITY_STEPS, record.priority)}
    if (run_after := record.run_after) is not None:
        options["deliver_at"] = run_after if timezone.is_aware(run_after) else timezone.make_aware(run_after)
    return options
