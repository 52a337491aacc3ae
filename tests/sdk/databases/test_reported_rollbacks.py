"""A client that knows of a rollback reports it. A test's database may be gone before the first check."""

import unittest

import pytest
from django.db import connections, transaction
from django.test import TestCase
from sqlalchemy import create_engine, text
from sqlalchemy.exc import IntegrityError
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from sqlalchemy.orm import sessionmaker

from tallymq import AsyncTally, Tally
from tallymq.memory import Broker
from tallymq.proto import admin_pb2
from tests.support.sdk import adapters
from tests.support.sdk.adapters import SUBTRACT
from tests.support.sdk.driver_params import MARIADB, POSTGRES
from tests.support.sdk.transactions import wait_decided
from tests.support.waiting import wait_for

pytestmark = pytest.mark.usefixtures("django_project")

REPORTED = ("rolled back", "call")
DRIVERS = {"sqlite": "pysqlite", "postgresql": "psycopg", "mysql": "pymysql"}


@pytest.fixture
def broker():
    with Broker() as made:
        made.stop_clock()
        yield made


@pytest.fixture(params=["sqlite", POSTGRES, MARIADB])
def bank(request, tmp_path):
    if request.param == "sqlite":
        made = adapters.sqlite_bank(tmp_path / "bank.db")
    elif request.param == "mysql":
        made = adapters.mariadb_bank(request.getfixturevalue("mariadb"))
    else:
        made = adapters.postgres_bank(request.getfixturevalue("postgres"))
    made.prepare()
    return made


@pytest.fixture
def engine(bank):
    made = create_engine(bank.url(DRIVERS[bank.dialect]))
    yield made
    made.dispose()


def outcomes(broker):
    broker.wait_until_idle()
    return [(each.state, each.decided_by) for each in broker.transactions()]


def send_joined(tally, sessions, connection, mode="create_savepoint", topic="orders"):
    with sessions(bind=connection, join_transaction_mode=mode) as session:
        session.execute(text(SUBTRACT))
        tally.publish(session, topic, b"")
        session.commit()


@pytest.mark.sample(1, rest="long")
@pytest.mark.parametrize("mode", ["create_savepoint", "rollback_only"])
@pytest.mark.parametrize("end", ["rollback", "close"])
def test_a_rollback_around_joined_sessions(broker, bank, engine, mode, end):
    sessions = sessionmaker(engine)
    with Tally(broker.url, group="shop", checker=bank.url()) as tally, engine.connect() as connection:
        tally.bind(sessions)
        connection.execute(text(SUBTRACT))
        for _ in range(2):
            send_joined(tally, sessions, connection, mode)
        getattr(connection, end)()
        assert (outcomes(broker), bank.balance()) == ([REPORTED] * 2, 1_000)


@pytest.mark.parametrize("bank", [POSTGRES], indirect=True)
@pytest.mark.parametrize("check_by", ["marker", "pg_xact_status"])
async def test_a_rollback_around_an_async_session(broker, bank, check_by):
    engine = create_async_engine(bank.url("asyncpg"))
    sessions = async_sessionmaker(engine)
    async with AsyncTally(broker.url, group="shop", checker=engine, check_by=check_by) as tally:
        tally.bind(sessions)
        async with engine.connect() as connection:
            outer = await connection.begin()
            async with sessions(bind=connection, join_transaction_mode="create_savepoint") as session, session.begin():
                await tally.publish(session, "orders", b"")
            await outer.rollback()
    await engine.dispose()
    assert outcomes(broker) == [REPORTED]


@pytest.mark.parametrize("is_seen", [True, False])
def test_a_rollback_after_a_commit_keeps_the_message(broker, bank, engine, is_seen):
    sessions = sessionmaker(engine)
    with Tally(broker.url, group="shop", checker=bank.url()) as tally, engine.connect() as connection:
        tally.bind(sessions)
        tally.start()
        connection.begin()
        send_joined(tally, sessions, connection)
        (connection if is_seen else connection.connection).commit()
        connection.execute(text(SUBTRACT))
        connection.rollback()
        broker.wait_until_idle()
        broker.advance(7)
        assert (outcomes(broker), bank.balance()) == ([("committed", "check")], 900)


@pytest.mark.long
@pytest.mark.parametrize("bank", ["sqlite"], indirect=True)
def test_a_rollback_after_a_commit_keeps_each_independent_half_message(broker, bank, engine):
    sessions = sessionmaker(engine)
    with (
        Tally(broker.url, group="shop", checker=bank.url(), independent_halves=True) as tally,
        engine.connect() as connection,
    ):
        tally.bind(sessions)
        tally.start()
        connection.execute(text(SUBTRACT))
        with sessions(bind=connection, join_transaction_mode="create_savepoint") as session, session.begin():
            tally.publish(session, "orders", b"")
            tally.publish(session, "mails", b"")
        connection.connection.commit()
        # The first message is checked before the other, and its marker row is deleted.
        tally.admin.check_transaction(broker.in_doubt()[0])
        wait_for("one marker row to go", lambda: len(bank.ask("SELECT txn_id FROM tallymq_txn")) == 1)
        connection.rollback()
        broker.wait_until_idle()
        broker.advance(7)
        assert outcomes(broker) == [("committed", "check")] * 2


@pytest.mark.long
@pytest.mark.parametrize("bank", ["sqlite"], indirect=True)
def test_a_rollback_after_the_client_has_closed(cluster, topic, bank, engine):
    sessions = sessionmaker(engine)
    with engine.connect() as connection:
        connection.execute(text(SUBTRACT))
        with Tally(cluster.url, group=topic, checker=bank.url()) as tally:
            tally.bind(sessions)
            send_joined(tally, sessions, connection, topic=topic)
        connection.rollback()
    assert wait_decided(cluster, topic).state == admin_pb2.TRANSACTION_STATE_ROLLED_BACK


@pytest.mark.parametrize("bank", [POSTGRES], indirect=True)
def test_a_commit_that_the_database_refuses_to_a_session(broker, bank, engine):
    sessions = sessionmaker(engine)
    with Tally(broker.url, group="shop", checker=bank.url()) as tally, sessions() as session:
        tally.bind(sessions)
        session.execute(text("CREATE TEMPORARY TABLE seats (seat int UNIQUE DEFERRABLE INITIALLY DEFERRED)"))
        session.execute(text("INSERT INTO seats VALUES (1), (1)"))
        tally.publish(session, "orders", b"")
        with pytest.raises(IntegrityError):
            session.commit()
        session.rollback()
        assert outcomes(broker) == [REPORTED]


def test_the_rollbacks_of_djangos_test_case(django_bank):
    from tallymq.django import publish

    class Orders(TestCase):
        databases = frozenset({django_bank.alias})

        @classmethod
        def setUpTestData(cls):
            publish("transfers", "of the class")

        def test_order(self):
            publish("transfers", "of the test")
            with self.captureOnCommitCallbacks(using=django_bank.alias, execute=True):
                publish("transfers", "captured")
            assert django_bank.bodies() == ["captured"]

    django_bank.place.stop_clock()
    result = unittest.TestSuite([Orders("test_order")]).run(unittest.TestResult())
    assert (result.errors, result.failures) == ([], [])
    assert sorted(django_bank.settled()) == [("committed", "call"), REPORTED, REPORTED]


@pytest.mark.parametrize("has_committed", [False, True])
def test_a_rollback_of_djangos_own_block(django_bank, has_committed):
    from tallymq.django import publish

    django_bank.place.stop_clock()
    django_bank.tally.start()
    with transaction.atomic(django_bank.alias):
        django_bank.take()
        publish("transfers", "one")
        if has_committed:
            connections[django_bank.alias].connection.commit()
        transaction.set_rollback(True, django_bank.alias)
    django_bank.place.wait_until_idle()
    django_bank.place.advance(7)
    expected = ([("committed", "check")], 900) if has_committed else ([REPORTED], 1_000)
    assert (django_bank.settled(), django_bank.balance()) == expected
