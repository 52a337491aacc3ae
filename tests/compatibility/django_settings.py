"""A Django project that has only TallyMQ's app."""

import os

INSTALLED_APPS = ["tallymq.django"]
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": os.environ["SQLITE_FILE"]}}
