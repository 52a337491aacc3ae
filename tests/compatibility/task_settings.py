"""A Django project with Django's tasks and Celery. See `deployment.py`."""

import os

SECRET_KEY = "unused"
INSTALLED_APPS = ["django_tasks", "tallymq.django", "tallymq.django.tasks"]
DATABASES = {
    "default": {
        "ENGINE": "django.db.backends.sqlite3",
        "NAME": os.environ["SQLITE_FILE"],
        "OPTIONS": {"transaction_mode": "IMMEDIATE", "timeout": 60},
    }
}
TALLYMQ = {"URL": os.environ["TALLY"], "GROUP": "shop", "CHECK_AFTER_S": 900}
TASKS = {
    "default": {"BACKEND": "tallymq.django.tasks.backend.TallyBackend", "OPTIONS": {"ATOMIC": True, "LEASE_S": 900}}
}
