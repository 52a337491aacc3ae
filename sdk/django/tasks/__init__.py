"""A backend for Django's tasks framework. `manage.py tallymq_worker` runs the tasks. See docs/guides/django-tasks.md.

A task is a row in the application's database, which holds its arguments and its result, and a message that names the
row. Both are written in the caller's transaction. The broker schedules the task, so no worker polls the table.

Example:
    INSTALLED_APPS = ["tallymq.django", "tallymq.django.tasks", ...]
    TASKS = {"default": {"BACKEND": "tallymq.django.tasks.backend.TallyBackend"}}
"""
