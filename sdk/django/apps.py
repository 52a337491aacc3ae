"""The Django app: migrations for the tables, the worker command, and system checks."""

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
        """Register the system checks, and watch connections for implicit rollbacks and for writes beside a handler."""
        from tallymq.django.other_threads import watch_writes
        from tallymq.django.undone import watch

        checks.register(check_settings)
        checks.register(check_database, "tallymq", deploy=True)
        connection_created.connect(watch)
        connection_created.connect(watch_writes)


def check_settings(**_options: Any) -> list[checks.CheckMessage]:  # noqa: ANN401 - Django's own
    """Return the errors in settings.TALLYMQ."""
    from tallymq.django.client import tally

    try:
        tally()
    except TallyError as error:
        return [checks.Error(error.message, hint=error.hint, id=f"tallymq.{error.code}")]
    return []


def check_database(**_options: Any) -> list[checks.CheckMessage]:  # noqa: ANN401 - Django's own
    """Return the findings of `tallymq doctor`, for `check --deploy`.

    All are warnings: that command often runs before the migrations, or where the database cannot be reached.
    """
    from tallymq.django.client import alias, tally
    from tallymq.django.sources import source_of_alias
    from tallymq.doctor import examine

    try:
        settings = tally().settings
        findings = examine(source_of_alias(alias()), group=settings.group, timeout_s=settings.timeout_s)
    except TallyError as error:
        return [checks.Warning(error.message, hint=error.hint, id="tallymq.database")]
    return [checks.Warning(each.problem, hint=each.fix, id=f"tallymq.{each.check}") for each in findings]
