"""The tasks of test_django_tasks.py. A task needs configured settings, so the tests import this module late."""

import threading
from contextlib import closing

from django.db import connections
from django_tasks import task

from tallymq._base.records import HEADERS_MAX
from tallymq.django import publish
from tallymq.django.client import alias

calls = []
gate = threading.Event()


def _take() -> None:
    with connections[alias()].cursor() as cursor:
        cursor.execute("UPDATE account SET balance = balance - 100")


@task
def echo(*args, **kwargs):
    calls.append(args)
    return [args, kwargs]


@task(takes_context=True)
def take(context, failures=0):
    _take()
    echo.enqueue("follow-up")
    if context.attempt <= failures:
        raise LookupError("not yet \0")
    return context.attempt


@task(queue_name="mail")
async def double(number):
    return 2 * number


@task
def read_after_another_commit():
    other = connections.create_connection(alias())
    with closing(other), other.cursor() as cursor:
        cursor.execute("UPDATE account SET balance = 7")
    with connections[alias()].cursor() as cursor:
        cursor.execute("SELECT balance FROM account")
        return cursor.fetchone()[0]


@task
def unencodable():
    return object()


@task
def break_connection():
    connections[alias()].ensure_connection()
    connections[alias()].connection.close()


@task
def export():
    _take()
    calls.append("started")
    gate.wait(300)


def plain():
    calls.append("plain")


renamed = task(plain)


@task
def send_many_headers():
    _take()
    publish("transfers", "full", headers={f"h{each}": "" for each in range(HEADERS_MAX - 1)})
