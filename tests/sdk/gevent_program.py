"""A Django application in a process that gevent patches. Arguments: url, topic, SQLite file. Exits 0 if all is well."""

import asyncio
import logging
import os
import sys

from tallymq import Decision, Tally

URL, TOPIC, DATABASE = sys.argv[1:]
# As with `gunicorn --preload`, this client is created before the monkey-patching.
preloaded = Tally(URL)

import gevent  # noqa: E402
from gevent import monkey  # noqa: E402

monkey.patch_all(ssl=False)

import django  # noqa: E402
from django.conf import settings  # noqa: E402
from gevent.event import Event  # noqa: E402
from gevent.queue import Queue  # noqa: E402

settings.configure(
    INSTALLED_APPS=["tallymq.django"],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": DATABASE}},
    TALLYMQ={"URL": URL, "GROUP": "shop"},
)
django.setup()

from django.db import connection  # noqa: E402

from tallymq.django import atomic, consumer, publish, tally  # noqa: E402

received = Queue()


def query() -> int:
    with connection.cursor() as cursor:
        cursor.execute("SELECT balance FROM account")
        return cursor.fetchone()[0]


def concurrent_first_publishes() -> None:
    jobs = [gevent.spawn(preloaded.publish, TOPIC, "plain") for _ in range(3)]
    assert gevent.spawn(query).get() == 1000
    assert not any(job.ready() for job in jobs), "a publish did not yield to other greenlets"
    gevent.joinall(jobs, raise_error=True)
    assert query() == 1000


def transaction_and_consumer() -> None:
    with atomic():
        query()
        publish(TOPIC, "atomic")

    @consumer(TOPIC, group="workers", concurrency=1)
    def handle(message, _db) -> None:
        received.put((message.text(), query()))

    tally().start()
    assert sorted(received.get() for _ in range(4)) == [("atomic", 1000), *[("plain", 1000)] * 3]


def check() -> None:
    with Tally(URL, group="by-hand") as client:
        client.check(TOPIC)(lambda _half: Decision.COMMIT if query() else Decision.ROLLBACK)
        client.prepare(TOPIC, "checked")
        assert received.get() == ("checked", 1000)


def engine_waiting_outside_its_selector() -> None:
    waiting, proceed = Event(), Event()

    class SlowHandler(logging.Handler):
        def emit(self, _record: logging.LogRecord) -> None:
            waiting.set()
            proceed.wait()

    async def log(_runtime: object) -> object:
        SlowHandler().handle(logging.makeLogRecord({}))
        return asyncio.get_running_loop()

    job = gevent.spawn(preloaded._host.run, log)
    waiting.wait()
    assert query() == 1000
    proceed.set()
    assert job.get() is preloaded._host._loop


def application_with_its_own_loop() -> None:
    async def view() -> None:
        loop = asyncio.get_running_loop()
        preloaded.publish(TOPIC, "from a loop")
        assert asyncio.get_running_loop() is loop

    asyncio.run(view())
    assert received.get() == ("from a loop", 1000)


def interrupt_in_the_engine() -> None:
    def interrupt() -> None:
        raise KeyboardInterrupt

    preloaded._host._loop.call_soon_threadsafe(interrupt)
    try:
        Event().wait()
    except KeyboardInterrupt:
        preloaded.publish(TOPIC, "interrupted")
    assert received.get() == ("interrupted", 1000)


def fork() -> None:
    ran = []
    preloaded._host._loop.call_soon_threadsafe(ran.append, "parent's engine")
    child = os.fork()
    if not child:
        preloaded.publish(TOPIC, "child")
        os._exit(len(ran))
    assert os.waitpid(child, 0)[1] == 0, "the parent's engine ran in the child"
    assert received.get() == ("child", 1000)


for step in (
    concurrent_first_publishes,
    transaction_and_consumer,
    check,
    engine_waiting_outside_its_selector,
    application_with_its_own_loop,
    interrupt_in_the_engine,
    fork,
):
    with gevent.Timeout(60):
        step()
preloaded.close()
tally().close()
