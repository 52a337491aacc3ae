"""Minimal settings for TallyMQ: its app and the URL of the service."""

import os

INSTALLED_APPS = ["tallymq.django", "bank"]
DATABASES = {
    "default": {
        "ENGINE": "django.db.backends.sqlite3",
        "NAME": os.environ.get("DATABASE", "bank.db"),
        "OPTIONS": {"timeout": 30, "transaction_mode": "IMMEDIATE"},
    }
}
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
USE_TZ = True
TALLYMQ = {
    "URL": os.environ.get("TALLY", "tally://localhost:7070"),
    "SERVICE": "bank",
    "TOPICS": {"transfers": {"order": "key"}},
}
