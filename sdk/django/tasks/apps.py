"""The Django app that holds the table of tasks."""

from django.apps import AppConfig


class TasksConfig(AppConfig):
    """`INSTALLED_APPS = [..., "tallymq.django", "tallymq.django.tasks"]`."""

    name = "tallymq.django.tasks"
    label = "tallymq_tasks"
    verbose_name = "TallyMQ tasks"
