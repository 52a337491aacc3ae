"""A backend for Django's tasks framework. `manage.py tallymq_worker` runs the tasks. See docs/guides/django-tasks.md.

A task is a row in the application's database, which holds its arguments and its result, and a message that names the
row. Both are written in the caller's transaction. The broker schedules the task, so no worker polls the table.

`backend` enqueues tasks, with the settings in `options`, on the `topics` of their queues. `worker` runs them, on the
queues that `discovery` finds, and `attempts` tracks those that are running. `apps`, `models` and `migrations` define
the table, and `framework` chooses between Django's framework and the package django-tasks.

Example:
    INSTALLED_APPS = ["tallymq.django", "tallymq.django.tasks", ...]
    TASKS = {"default": {"BACKEND": "tallymq.django.tasks.backend.TallyBackend"}}
"""
