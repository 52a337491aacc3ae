"""A task for Celery and one for Django. While they are recorded, their argument says how they are interrupted."""

import os
from datetime import timedelta

import django
from celery import Celery
from django.db import connection, transaction
from django.utils import timezone
from django_tasks import task

from tallymq.celery import InboxTask

PENDING_S = 900
IS_RECORDING = "RECORDING" in os.environ

django.setup()
app = Celery("shop", broker=os.environ["TALLY"])
app.conf.broker_transport_options = {"transactional": "django", "lease_s": PENDING_S}


def work(framework: str, name: str) -> str:
    with connection.cursor() as cursor:
        cursor.execute("INSERT INTO events (event) VALUES (%s)", [f"{framework} {name}"])
    if IS_RECORDING and name == "failed":
        raise ValueError("out of order")
    if IS_RECORDING and name == "running":
        os._exit(0)
    if IS_RECORDING and name == "unacknowledged":
        transaction.on_commit(lambda: os._exit(0))
    return f"after {name}"


@app.task(base=InboxTask, bind=True)
def celery_job(self: InboxTask, name: str) -> str:
    if name == "retried" and not self.request.retries:
        raise self.retry(countdown=PENDING_S)
    return work("celery", name)


@task
def django_job(name: str) -> str:
    return work("django", name)


def enqueue(*names: str) -> None:
    """Send each task through both frameworks, in one transaction."""
    for name in names:
        due = timezone.now() + timedelta(seconds=PENDING_S) if name == "delayed" else None
        with transaction.atomic():
            if name == "committed":
                transaction.on_commit(lambda: os._exit(0))
            celery_job.apply_async([name], task_id=name, eta=due, link=celery_job.s() if name == "waiting" else None)
            django_job.using(run_after=due).enqueue(name)
            if name == "uncommitted":
                os._exit(0)


def check_results(*ids: str) -> None:
    for result in map(django_job.get_result, ids):
        assert result.return_value == f"after {result.args[0]}"
        errors = [each.exception_class.__name__ for each in result.errors]
        assert errors == {"failed": ["ValueError"], "running": ["WorkerLost"]}.get(result.args[0], []), result
