"""What a Django handler writes or publishes on another thread's connection would repeat, so it is refused."""

import asyncio
from contextlib import suppress

import pytest
from asgiref.sync import async_to_sync, sync_to_async
from celery import Celery
from django.db import connections

from tallymq import ConfigurationError, Retry
from tallymq.django import consumer, publish
from tests.support.waiting import WAIT_S

pytestmark = pytest.mark.parametrize("django_bank", ["default"], indirect=True)


def handle_once(bank, call):
    """Run a handler that swallows a refusal. Return the reason of its dead letter, or ""."""

    @consumer("in", group="bank", retry=Retry(1))
    def handle(_message, _db):
        with suppress(ConfigurationError):
            call()

    bank.tally.publish("in", 1)
    bank.tally.start()
    bank.place.wait_until_idle(WAIT_S)
    return "".join(letter.reason for letter in bank.place.dead_letters("in", "bank"))


def in_thread(function):
    """Return a call that runs `function` as `asyncio.run()` runs the ORM's async methods."""

    def run():
        try:
            function()
        finally:
            connections.close_all()

    return lambda: asyncio.run(sync_to_async(run)())


def test_a_write_under_asyncio_run_is_refused(django_bank):
    assert "async_to_sync" in handle_once(django_bank, in_thread(django_bank.take))
    assert django_bank.balance() == 1_000


def test_a_publish_under_asyncio_run_is_refused(django_bank):
    assert "async_to_sync" in handle_once(django_bank, in_thread(lambda: publish("transfers", 1)))
    assert django_bank.bodies() == []


def test_a_celery_task_from_a_handlers_coroutine_is_refused(django_bank):
    with Celery(broker=f"tally+{django_bank.place.url}", set_as_current=False, fixups=[]) as app:

        async def service():
            app.send_task("receipt")

        assert "sync_to_async" in handle_once(django_bank, async_to_sync(service))
        assert app.control.purge() == 0


def test_async_to_sync_writes_and_publishes_in_the_handlers_transaction(django_bank):
    async def service():
        await sync_to_async(django_bank.take)()
        await sync_to_async(publish)("transfers", 1)

    assert handle_once(django_bank, async_to_sync(service)) == ""
    assert django_bank.balance() == 900
    assert django_bank.bodies() == ["1"]


def test_another_thread_may_read_and_may_write_to_another_alias(django_bank):
    def service():
        django_bank.balance()
        with connections["other"].cursor() as cursor:
            cursor.execute("CREATE TEMP TABLE attempt (id INTEGER)")
            cursor.execute("INSERT INTO attempt VALUES (1)")

    assert handle_once(django_bank, in_thread(service)) == ""


def test_asyncio_run_may_write_outside_a_handler(django_bank):
    in_thread(django_bank.take)()
    assert django_bank.balance() == 900
