"""With one free connection, every message is handled."""

import psycopg
import pytest
from django.db import connections

from tallymq import Retry, Tally
from tests.support.sdk.adapters import ADD, postgres_bank
from tests.support.waiting import WAIT_S, wait_for

pytestmark = pytest.mark.needs_postgres


def limit_to_one(postgres, role):
    with psycopg.connect(postgres.url) as admin:
        admin.execute(f'CREATE ROLE "{role}" LOGIN CONNECTION LIMIT 1')
        admin.execute(f'GRANT ALL ON ALL TABLES IN SCHEMA public TO "{role}"')


@pytest.fixture
def tally(postgres, memory_broker, unique_name):
    bank = postgres_bank(postgres)
    bank.prepare()
    limit_to_one(postgres, unique_name)
    with Tally(memory_broker.url, inbox=bank.url().replace("bank@", f"{unique_name}@")) as client:
        yield client


@pytest.mark.parametrize("options", [{}, {"group_commit": 3}], ids=str)
def test_workers_without_a_connection_leave_their_messages_to_the_one_that_has_it(tally, memory_broker, options):
    handled = []
    memory_broker.create_topic("t", order="key")
    tally.consumer("t", group="g", concurrency=4, ordered="key", retry=Retry(1), **options)(
        lambda message, _db: handled.append(message.json())
    )
    for number in range(24):
        tally.publish("t", number, key=str(number % 6))
    tally.start()
    memory_broker.wait_until_idle(WAIT_S)
    assert sorted(handled, key=lambda number: number % 6) == sorted(range(24), key=lambda number: number % 6)
    assert tally.health().is_ready


@pytest.mark.long
@pytest.mark.parametrize("is_busy", [False, True])
def test_a_consumer_gets_the_connection_that_another_one_keeps(tally, is_busy):
    handled = set()

    def handle(message, _db):
        handled.add(message.topic)
        if is_busy and message.topic == "first":
            tally.publish("first", "again", immediate=True)

    for topic in ("first", "second"):
        tally.consumer(topic, group="g", concurrency=2, retry=Retry(1))(handle)
    tally.start()
    for topic in ("first", "second"):
        tally.publish(topic, 1)
        assert wait_for(topic, lambda topic=topic: topic in handled)


@pytest.mark.soak
@pytest.mark.parametrize("django_bank", ["postgresql"], indirect=True)
def test_a_django_consumer_gets_the_connection_that_another_one_keeps(django_bank, postgres, unique_name, monkeypatch):
    from tallymq.django import consumer

    limit_to_one(postgres, unique_name)
    connections["postgresql"].ensure_connection()
    monkeypatch.setitem(connections.settings["postgresql"], "USER", unique_name)
    for topic in ("first", "second"):
        consumer(topic, group="g", concurrency=2, retry=Retry(1))(lambda _message, _db: django_bank.ask(ADD + "1"))
    django_bank.tally.start()
    for topic in ("first", "second"):
        django_bank.tally.publish(topic, 1)
        django_bank.place.wait_until_idle(WAIT_S)
    assert django_bank.balance() == 1_002
