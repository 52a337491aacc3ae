"""`manage.py tallymq_worker`: runs the consumers of all apps until SIGTERM or Ctrl-C."""

from __future__ import annotations

from typing import Any

from django.core.management.base import BaseCommand, CommandError, CommandParser
from django.utils.module_loading import autodiscover_modules

from tallymq.django.client import tally
from tallymq.exceptions import TallyError


class Command(BaseCommand):
    """Runs the handlers that each app's consumers.py registers with @consumer."""

    help = "Run the consumers that the apps register in their consumers.py, until SIGTERM or Ctrl-C."

    def add_arguments(self, parser: CommandParser) -> None:
        """Add the options that select consumers."""
        parser.add_argument(
            "--topic", action="append", default=[], help="only consumers of this topic; may be repeated"
        )
        parser.add_argument(
            "--group", action="append", default=[], help="only consumers of this group; may be repeated"
        )

    def handle(self, *_arguments: Any, **options: Any) -> None:  # noqa: ANN401 - Django's own
        """Run the consumers. On SIGTERM, running handlers get SHUTDOWN_TIMEOUT_S to finish."""
        autodiscover_modules("consumers")
        topics, groups = options["topic"], options["group"]
        try:
            client = tally()
            client.consumers[:] = [
                spec
                for spec in client.consumers
                if (not topics or spec.topic in topics) and (not groups or spec.group in groups)
            ]
            if not client.consumers:
                raise CommandError("No consumer is registered: put @consumer functions into an app's consumers.py.")
            for spec in client.consumers:
                self.stdout.write(f"{spec.topic}: group {spec.group}, {spec.concurrency} at once")
            client.run()
        except TallyError as error:
            raise CommandError(str(error)) from error
