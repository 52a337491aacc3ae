"""What kombu does not tell a transport about a message: whether it is a task, who sends it, and if it is retried."""

import inspect
from collections.abc import Iterator, Mapping
from contextvars import ContextVar
from itertools import dropwhile
from types import FrameType
from typing import Any

from celery import signals
from celery._state import get_current_worker_task

from tallymq.celery.inbox import InboxTask
from tallymq.celery.payloads import SentTask

_announced: ContextVar[tuple[object, SentTask | None]] = ContextVar("tallymq task", default=(None, None))
"""The headers of the latest task of protocol 1, which has its fields in the serialized body."""


def _announce(body: object, headers: object, **_others: object) -> None:
    if isinstance(body, Mapping):
        _announced.set((headers, _fields_of(body)))


signals.before_task_publish.connect(_announce)


def _fields_of(source: Mapping[str, Any]) -> SentTask:
    return SentTask(str(source.get("id", "")), source.get("eta"))


def task_of(headers: Mapping[str, Any]) -> SentTask | None:
    """Return the task that is being sent with these headers. None is a command, an event, a result or other data."""
    announced, task = _announced.get()
    if announced is headers:
        return task
    return _fields_of(headers) if "task" in headers else None


def is_from_celery(task: SentTask) -> bool:
    """Return whether Celery sends it for the running task: as its retry, replacement, next link, callback or errback.

    No signal fires between the end of a task's function and these, so only the call stack tells them apart.
    """
    running = get_current_worker_task()
    if running is None or running.request.is_eager:
        return False
    names = (f"{frame.f_globals.get('__name__')}:{frame.f_code.co_name}" for frame in _frames())
    callers = [
        name
        for name in dropwhile(lambda name: name != "celery.canvas:apply_async", names)
        if not name.startswith(("celery.canvas:", "celery.app.amqp:"))
    ]
    if "celery.app.task:replace" in callers:
        # An InboxTask commits when it is replaced.
        return not isinstance(running, InboxTask)
    # A result backend of another package sends a chord's body itself.
    if running.request.id == task.id or any(name.endswith(":on_chord_part_return") for name in callers):
        return True
    return bool(callers) and callers[0].startswith(("celery.app.trace:", "celery.app.builtins:", "celery.backends."))


def is_retried() -> bool:
    """Return False if the producer was called with `retry=False`, or with a policy of no retries."""
    for frame in _frames():
        if frame.f_globals.get("__name__") == "kombu.messaging" and "retry" in (given := frame.f_locals):
            return bool(given["retry"]) and (given.get("retry_policy") or {}).get("max_retries") != 0
    return True


def _frames() -> Iterator[FrameType]:
    frame = inspect.currentframe()
    while frame is not None and (frame := frame.f_back) is not None:
        yield frame
