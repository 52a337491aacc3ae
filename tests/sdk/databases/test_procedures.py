"""A MySQL procedure may roll back unseen, so it must not run while messages wait outside the database."""

import contextlib

import pytest

from tallymq import ConfigurationError
from tests.support.sdk.adapter_clients import Running, books, client
from tests.support.sdk.adapters import ADD, entered
from tests.support.sdk.driver_params import kit_fixture

pytestmark = [pytest.mark.long, pytest.mark.needs_mariadb]
GIVE_UP = "CREATE PROCEDURE IF NOT EXISTS give_up() ROLLBACK"

kit = kit_fixture(["sqlalchemy-session-pymysql"])


async def test_a_bound_session_may_call_a_procedure_only_before_it_publishes(kit, memory_broker):
    kit.bank.ask(GIVE_UP)
    async with Running(client(kit, memory_broker), kit) as tally, entered(kit.sessions()) as db:
        kit.run(db, ADD + "1")
        tally.publish(db, "out", 1)
        with pytest.raises(ConfigurationError, match="Publish after the call"):
            kit.run(db, "CALL give_up()")
        with pytest.raises(ConfigurationError):
            db.commit()
        db.rollback()
        kit.run(db, "CALL give_up()")
        kit.run(db, ADD + "10")
        tally.publish(db, "out", 10)
        db.commit()
        assert await books(kit, memory_broker) == (10, 10)


async def test_a_block_on_a_bound_session_notices_the_rollback(kit, memory_broker):
    kit.bank.ask(GIVE_UP)
    async with Running(client(kit, memory_broker), kit) as tally, entered(kit.sessions()) as db:
        with pytest.raises(ConfigurationError, match="ended before its block"), tally.transaction(db):  # noqa: PT012
            kit.run(db, ADD + "1")
            tally.publish(db, "out", 1)
            kit.run(db, "CALL give_up()")
        assert await books(kit, memory_broker) == (0, 0)


@pytest.mark.parametrize(("method", "text"), [("execute", "CALL give_up()"), ("callproc", "give_up")])
@pytest.mark.parametrize("django_bank", ["mysql"], indirect=True)
def test_atomic_may_call_a_procedure_only_before_it_publishes(django_bank, method, text):
    from django.db import connections

    from tallymq.django import atomic, publish

    def call():
        with connections["mysql"].cursor() as cursor:
            getattr(cursor, method)(text)

    django_bank.ask(GIVE_UP)
    with pytest.raises(ConfigurationError, match="Publish after the call"), atomic():  # noqa: PT012
        django_bank.take()
        publish("transfers", "before")
        with contextlib.suppress(ConfigurationError):
            call()
    with atomic():
        call()
        django_bank.take()
        publish("transfers", "after")
    assert django_bank.bodies() == ["after"]
    assert django_bank.balance() == 900
