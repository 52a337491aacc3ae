"""Minimal settings for Django 6's tasks on TallyMQ."""

import os

INSTALLED_APPS = ["tallymq.django", "tallymq.django.tasks", "shop"]
TALLYMQ = {"URL": os.environ.get("TALLY", "tally://localhost:7070"), "SERVICE": "shop"}
TASKS = {
    "default": {
        "BACKEND": "tallymq.django.tasks.backend.TallyBackend",
        "QUEUES": ["default", "mail"],
        "OPTIONS": {"ATTEMPTS": 5, "ATOMIC": True},
    }
}
DATABASES = {
    "default": {
        "ENGINE": "django.db.backends.sqlite3",
        "NAME": os.environ.get("DATABASE", "shop.db"),
        "OPTIONS": {"timeout": 30, "transaction_mode": "IMMEDIATE"},
    }
}
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
USE_TZ = True
