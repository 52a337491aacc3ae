"""`manage.py tallymq_worker`: runs the consumers of all apps, and the tasks, until SIGTERM or Ctrl-C."""

import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from typing import Any

from django.apps import apps
from django.core.management.base import BaseCommand, CommandError, CommandParser
from django.utils.module_loading import autodiscover_modules

from tallymq._base import flows
from tallymq._base.metrics_server import listen
from tallymq._runtime.startup import wait_for_broker
from tallymq.client import Tally
from tallymq.django.client import tally
from tallymq.django.tasks.topics import create_topic
from tallymq.exceptions import TallyError


class Command(BaseCommand):
    """Runs the handlers that each app's consumers.py registers with @consumer, and those of the task queues."""

    help = "Run the consumers that the apps register in their consumers.py, and the tasks, until SIGTERM or Ctrl-C."

    def add_arguments(self, parser: CommandParser) -> None:
        """Add the command's options."""
        parser.add_argument(
            "--topic", action="append", default=[], help="only consumers of this topic; may be repeated"
        )
        parser.add_argument(
            "--group", action="append", default=[], help="only consumers of this group; may be repeated"
        )
        parser.add_argument("--queue", action="append", default=[], help="only tasks of this queue; may be repeated")
        parser.add_argument("--listen-http", metavar="HOST:PORT", help="serve /health, /ready and /metrics there")

    def handle(self, *_arguments: Any, **options: Any) -> None:  # noqa: ANN401 - Django's own
        """Run the consumers. On SIGTERM, running handlers get SHUTDOWN_TIMEOUT_S to finish."""
        topics, groups, queues = options["topic"], options["group"], options["queue"]
        autodiscover_modules("consumers")
        try:
            client = tally()
            task_topics = _register_tasks(queues)
            client.consumers[:] = [
                spec
                for spec in client.consumers
                if (not topics or spec.topic in topics)
                and (not groups or spec.group in groups)
                and (not queues or spec.topic in task_topics)
            ]
            if not client.consumers:
                raise CommandError("No consumer is registered: put @consumer functions into an app's consumers.py.")
            if address := options.get("listen_http"):
                _serve_health(client, address)
            if not flows.run(wait_for_broker(client.admin.list_groups, time.sleep, self.stderr.write)):
                return
            for spec in client.consumers:
                if spec.topic in task_topics:
                    create_topic(client, spec.topic)
                self.stdout.write(f"{spec.topic}: group {spec.group}, {spec.concurrency} at once")
            with _serving_tasks(client, all_queues=not (topics or queues)) if task_topics else nullcontext():
                client.run()
        except TallyError as error:
            raise CommandError(str(error)) from error


def _serve_health(client: Tally, address: str) -> None:
    """Answer probes until the client closes, which closes the port too."""
    try:
        listener = listen(address)
    except ValueError as error:
        raise CommandError(str(error)) from None
    client._host.run(lambda runtime: runtime.serve_health(listener))


@contextmanager
def _serving_tasks(client: Tally, *, all_queues: bool) -> Iterator[None]:
    """Look for new queues while the worker runs, and give the unfinished tasks back at its end."""
    from tallymq.django.tasks import attempts, discovery

    stop = threading.Event()
    try:
        if all_queues and (backends := discovery.open_backends()):
            # Start the client before the watcher, so that two threads never start the same consumer.
            client.start()
            threading.Thread(target=discovery.watch, args=(backends, stop), name="tallymq-queues", daemon=True).start()
        yield
    finally:
        stop.set()
        attempts.interrupt_all()


def _register_tasks(queues: list[str]) -> list[str]:
    """Register the consumers of task queues, if the project has tasks. Return their topics."""
    if not apps.is_installed("tallymq.django.tasks"):
        if queues:
            raise CommandError('--queue needs "tallymq.django.tasks" in INSTALLED_APPS.')
        return []
    # Its model can be imported only if the app is installed.
    from tallymq.django.tasks.worker import register

    return register(queues)
