"""The Django app: migrations for the tables, the worker command, and a system check of the settings."""

from __future__ import annotations

from typing import Any

from django.apps import AppConfig
from django.core import checks
from django.db.backends.signals import connection_created

from tallymq.exceptions import TallyError


class TallyConfig(AppConfig):
    """`INSTALLED_APPS = [..., "tallymq.django"]`."""

    name = "tallymq.django"
    label = "tallymq"
    verbose_name = "TallyMQ"

    def ready(self) -> None:
        """Register the settings check, and watch connections for implicit rollbacks."""
        from tallymq.django.undone import watch

        checks.register(check_settings)
        connection_created.connect(watch)


def check_settings(**_options: Any) -> list[checks.CheckMessage]:  # noqa: ANN401 - Django's own
    """Return the errors in settings.TALLYMQ."""
    from tallymq.django.client import tally

    try:
        tally()
    except TallyError as error:
        return [checks.Error(error.message, hint=error.hint, id=f"tallymq.{error.code}")]
    return []
