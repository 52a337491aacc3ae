"""The tasks framework of the project: the package django-tasks if it is an installed app, and else Django's own."""

from typing import TYPE_CHECKING

import django
from django.apps import apps

from tallymq.exceptions import ConfigurationError

if TYPE_CHECKING or apps.is_installed("django_tasks"):
    from django_tasks import DEFAULT_TASK_QUEUE_NAME, signals, task_backends
    from django_tasks.backends.base import BaseTaskBackend
    from django_tasks.base import Task, TaskContext, TaskError, TaskResult, TaskResultStatus
    from django_tasks.exceptions import InvalidTaskError as InvalidTask
    from django_tasks.exceptions import TaskResultDoesNotExist
    from django_tasks.utils import normalize_json
elif django.VERSION >= (6, 0):
    from django.tasks import DEFAULT_TASK_QUEUE_NAME, signals, task_backends
    from django.tasks.backends.base import BaseTaskBackend
    from django.tasks.base import Task, TaskContext, TaskError, TaskResult, TaskResultStatus
    from django.tasks.exceptions import InvalidTask, TaskResultDoesNotExist
    from django.utils.json import normalize_json
else:
    raise ConfigurationError(
        "Before version 6, Django has no tasks framework of its own.",
        hint='Run `pip install django-tasks`, and add "django_tasks" to INSTALLED_APPS.',
    )

__all__ = [
    "DEFAULT_TASK_QUEUE_NAME",
    "BaseTaskBackend",
    "InvalidTask",
    "Task",
    "TaskContext",
    "TaskError",
    "TaskResult",
    "TaskResultDoesNotExist",
    "TaskResultStatus",
    "normalize_json",
    "signals",
    "task_backends",
]
