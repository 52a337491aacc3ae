"""Ordinary Celery tasks, with nothing of TallyMQ but the URL. Reads their settings as JSON from CELERY_SETTINGS."""

import json
import os
import signal
from pathlib import Path

from celery import Celery
from kombu import Exchange, Queue
from kombu.common import Broadcast

from tests.support.waiting import wait_for


def create_app(settings: dict[str, object]) -> Celery:  # noqa: C901 - a list of tasks
    made = Celery("program", set_as_current=False)
    made.conf.update(settings)
    made.conf.task_queues = [
        Queue("celery"),
        Queue("feeds", Exchange("news", "topic"), routing_key="feed.#"),
        Broadcast("everyone"),
    ]

    def task(**options):
        return lambda function: made.task(name=function.__name__, shared=False, **options)(function)

    @task()
    def add(left, right):
        return left + right

    @task()
    def total(numbers):
        return sum(numbers)

    @task(bind=True)
    def where(self):
        return [self.request.hostname, self.request.delivery_info["routing_key"]]

    @task(bind=True)
    def report(self):
        self.send_event("task-progress")

    @task(bind=True, autoretry_for=[KeyError], default_retry_delay=0.1)
    def flaky(self):
        return {2: "third time"}[self.request.retries]

    @task(bind=True, acks_late=True)
    def note(self, path, text, until=None):
        """Append a line to a file, and then wait until the file `until` exists."""
        with open(path, "a") as file:
            file.write(f"{text or self.request.hostname}\n")
        if until:
            wait_for("the gate", Path(until).exists, 300)

    @task(acks_late=True, reject_on_worker_lost=True)
    def poison(antidote, *, whole_worker=False):
        if not Path(antidote).exists():
            os.kill(0 if whole_worker else os.getpid(), signal.SIGKILL)
        return "cured"

    return made


if "CELERY_SETTINGS" in os.environ:
    app = create_app(json.loads(os.environ["CELERY_SETTINGS"]))
