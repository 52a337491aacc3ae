"""Inside a transaction, a plain `publish()` or a `cancel()` is refused unless it is marked as immediate."""

import contextvars
import unittest
from datetime import timedelta

import pytest
from sqlalchemy import event, text

from tallymq import ConfigurationError, Retry
from tests.support.sdk.adapter_clients import Running, books, client, only
from tests.support.sdk.adapters import SUBTRACT, done, entered
from tests.support.sdk.driver_params import ALL_ADAPTERS, kit_fixture
from tests.support.sdk.sqlalchemy import Account

pytestmark = pytest.mark.sample(1, rest="long")
SESSIONS = only("sqlalchemy-session-pysqlite", "sqlalchemy-asyncsession-aiosqlite")

kit = kit_fixture(ALL_ADAPTERS)


def refused():
    return pytest.raises(ConfigurationError, match="immediate=True")


def not_committed():
    return pytest.raises(ConfigurationError, match="the program went on")


@only("sqlite3", "aiosqlite")
async def test_in_a_block(kit, memory_broker):
    async with Running(client(kit, memory_broker), kit) as tally, kit.open() as db:
        with not_committed():
            async with entered(tally.transaction(db)):
                await done(kit.run(db, SUBTRACT))
                with refused():
                    await done(tally.publish("out", 1))
        async with entered(tally.transaction(db)):
            await done(tally.publish("out", 10, immediate=True))
            with pytest.raises(TypeError, match="immediate"):
                tally.publish(db, "out", 1, immediate=True)
        await done(tally.publish("out", 100))
        assert await books(kit, memory_broker) == (0, 110)


@only("sqlite3", "aiosqlite")
async def test_only_a_handler_with_an_inbox_is_a_transaction(kit, memory_broker):
    tally = client(kit, memory_broker)

    async def with_inbox(_message, _db):
        await done(tally.publish("out", 10, immediate=True))
        await done(tally.publish("out", 1))

    def forward(_message):
        tally.publish("out", 100)

    async def forward_async(_message):
        await tally.publish("out", 100)

    tally.consumer("in", group="bank", retry=Retry(1))(kit.as_handler(with_inbox))
    tally.consumer("in", group="forwarder", inbox=False)(forward_async if kit.is_async else forward)
    await done(tally.publish("in", 0))
    async with Running(tally, kit):
        assert await books(kit, memory_broker) == (0, 110)
    (letter,) = memory_broker.dead_letters("in", "bank")
    assert "inside a database transaction" in letter.reason


@SESSIONS
async def test_a_bound_session_counts_until_its_commit_and_again_once_it_writes(kit, memory_broker):
    async with Running(client(kit, memory_broker), kit) as tally, entered(kit.sessions()) as session:
        for _again in range(2):
            await done(kit.run(session, SUBTRACT))
            with refused():
                await done(tally.publish("out", 1))
            with not_committed():
                await done(session.commit())
            await done(session.rollback())
            await done(kit.run(session, SUBTRACT))
            await done(session.commit())
            # As when `order.id` reloads an expired object.
            await done(kit.run(session, "SELECT 1"))
            await done(tally.publish("out", 10))
        assert await books(kit, memory_broker) == (-200, 20)


@only("sqlalchemy-session-pysqlite")
async def test_a_listener_of_after_commit_may_publish(kit, memory_broker):
    async with Running(client(kit, memory_broker), kit) as tally, entered(kit.sessions()) as db:
        event.listen(db, "after_commit", lambda _session: tally.publish("out", 1))
        with tally.transaction(db):
            kit.run(db, SUBTRACT)
        assert await books(kit, memory_broker) == (-100, 1)


@only("sqlalchemy-session-pysqlite")
@pytest.mark.parametrize("use", ["add", "flush", "execute", "connection"])
async def test_a_transaction_that_began_in_another_context_counts_too(kit, memory_broker, use):
    async with Running(client(kit, memory_broker), kit) as tally, entered(kit.sessions()) as session:
        account = contextvars.copy_context().run(session.get, Account, "it")
        if use == "add":
            session.add(Account(id="new", balance=0))
        elif use == "execute":
            session.execute(text(SUBTRACT))
        elif use == "connection":
            session.connection().execute(text(SUBTRACT))
        else:
            account.balance = 0
            session.flush()
        with refused():
            tally.publish("out", 1)


@SESSIONS
@pytest.mark.parametrize("is_block", [True, False])
async def test_cancel_in_a_bound_session_and_in_a_block(kit, memory_broker, is_block):
    async with Running(client(kit, memory_broker), kit) as tally:
        receipt = await done(tally.publish("out", 1, delay=timedelta(days=1)))
        with not_committed():
            async with kit.open() as db, entered(tally.transaction(db) if is_block else kit.sessions.begin()):
                with refused():
                    await done(tally.cancel(receipt.id))
                assert await done(tally.cancel(receipt.id, immediate=True))


@only("sqlalchemy-session-pysqlite")
@pytest.mark.parametrize("is_block", [True, False])
async def test_a_savepoint_withdraws_the_refusal(kit, memory_broker, is_block):
    async with Running(client(kit, memory_broker), kit) as tally, entered(kit.sessions()) as db:
        with tally.transaction(db) if is_block else db.begin():
            kit.run(db, SUBTRACT)
            with refused(), db.begin_nested():
                tally.publish("out", 1)
        assert await books(kit, memory_broker) == (-100, 0)


@pytest.mark.parametrize("django_bank", ["default"], indirect=True)
def test_djangos_block_counts_but_not_its_commit_hooks(django_bank):
    from django.db import transaction

    with not_committed(), transaction.atomic(), refused():
        django_bank.tally.publish("transfers", "caught")
    with transaction.atomic():
        with refused(), transaction.atomic():
            django_bank.tally.publish("transfers", "inside")
        transaction.on_commit(lambda: django_bank.tally.publish("transfers", "afterwards"))
    assert django_bank.bodies() == ["afterwards"]


@pytest.mark.parametrize("django_bank", ["default"], indirect=True)
def test_the_block_of_djangos_test_case_does_not_count(django_bank):
    from django.test import TestCase

    class Publishing(TestCase):
        def test(self):
            django_bank.tally.publish("transfers", 1)

    unittest.TestSuite([Publishing("test")]).run(unittest.TestResult())
    assert django_bank.bodies() == ["1"]
