"""Finds the queues of backends with `"QUEUES": []`, which allows any name, and starts consumers for them."""

import logging
import threading

from django.db import Error, connections

from tallymq._base import tracing
from tallymq._consume.handlers import describe_error
from tallymq.django.client import tally
from tallymq.django.tasks.backend import TallyBackend
from tallymq.django.tasks.framework import TaskResultStatus, task_backends
from tallymq.django.tasks.models import records
from tallymq.django.tasks.topics import create_topic
from tallymq.django.tasks.worker import register_queue
from tallymq.exceptions import ClosedError, ConfigurationError, TallyError

log = logging.getLogger("tallymq")

INTERVAL_S = 5.0
QUEUES_MAX = 100
"""For each backend. Every queue has its own threads."""


def open_backends() -> list[TallyBackend]:
    """Return the backends that this worker serves and that allow any queue."""
    groups = {spec.group for spec in tally().consumers}
    backends = (each for each in task_backends.all() if isinstance(each, TallyBackend))
    return [each for each in backends if not each.queues and each.group in groups]


def watch(backends: list[TallyBackend], stop: threading.Event) -> None:
    """Look for new queues until `stop` is set."""
    last_problem = ""
    while not stop.wait(INTERVAL_S):
        try:
            for backend in backends:
                serve_new_queues(backend)
            last_problem = ""
        except ClosedError:
            break
        except (TallyError, Error) as error:
            connections.close_all()
            if (problem := describe_error(error)) != last_problem:
                log.warning('With "QUEUES": [], this worker cannot serve new queues now: %s', problem)
            last_problem = problem
    connections.close_all()


def serve_new_queues(backend: TallyBackend) -> None:
    """Consume every queue that has a task. The table knows them before an outbox has reached the broker."""
    client = tally()
    served = {spec.topic for spec in client.consumers if spec.group == backend.group}
    # A redrive may bring a failed task back.
    statuses = [TaskResultStatus.READY, TaskResultStatus.RUNNING, TaskResultStatus.FAILED]
    unfinished = records().filter(backend=backend.alias, status__in=statuses)
    with tracing.suppressed():
        names = list(unfinished.values_list("queue_name", flat=True).distinct()[: QUEUES_MAX + 1])
    new, room = sorted(name for name in names if backend.topic(name) not in served), max(0, QUEUES_MAX - len(served))
    for name in new[:room]:
        create_topic(client, backend.topic(name))
        register_queue(backend, name)
    client.start()
    if len(new) > room:
        raise ConfigurationError(f"It has more than {QUEUES_MAX} queues.", hint="Divide them with --queue.")
