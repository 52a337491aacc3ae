"""Inside a transaction, a plain `publish()` or a `cancel()` is refused unless it is marked as immediate."""

import asyncio
import contextvars
import gc
import unittest
from contextlib import suppress
from datetime import timedelta

import pytest
from sqlalchemy import create_engine, event, text
from sqlalchemy.orm import sessionmaker

from tallymq import ConfigurationError, Retry, Tally
from tests.support.sdk.adapter_clients import Running, books, client, only
from tests.support.sdk.adapters import SUBTRACT, done, entered
from tests.support.sdk.driver_params import ALL_ADAPTERS, kit_fixture
from tests.support.sdk.sqlalchemy import Account, begin_by_ourselves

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


@SESSIONS
@pytest.mark.usefixtures("unlogged_call_sites")
async def test_a_swallowed_refusal_is_logged_once_and_the_commit_names_its_line_and_cure(kit, memory_broker, caplog):
    async with Running(client(kit, memory_broker), kit) as tally, entered(kit.sessions()) as session:
        await done(kit.run(session, SUBTRACT))
        for _again in range(2):
            with suppress(ConfigurationError):
                await done(tally.publish("out", 1))
        with pytest.raises(ConfigurationError, match=rf"message of {__file__}:\d+.*immediate=True"):
            await done(session.commit())
    assert sum(each.startswith(__file__) and "Nothing was sent" in each for each in caplog.messages) == 1


@SESSIONS
async def test_the_refusal_says_where_an_unclosed_session_began(kit, memory_broker):
    async with Running(client(kit, memory_broker), kit) as tally, entered(kit.sessions()) as session:
        account = await session.get(Account, "it") if kit.is_async else session.get(Account, "it")
        with pytest.raises(ConfigurationError, match=rf"began its transaction at {__file__}:\d+"):
            await done(tally.publish("out", account.balance))


@pytest.fixture
def shop(memory_broker, path):
    """A client, and its bound session maker."""
    engine = create_engine(f"sqlite:///{path}")
    begin_by_ourselves(engine)
    sessions = sessionmaker(engine)
    with Tally(memory_broker.url, service="bank", database=sessions) as tally:
        tally.bind(sessions)
        tally.start()
        yield tally, sessions
    engine.dispose()


@pytest.mark.parametrize("is_old", [False, True])
def test_a_session_that_nothing_refers_to_refuses_nothing(shop, memory_broker, is_old):
    tally, sessions = shop
    gc.disable()
    try:
        session = sessions()
        session.execute(text("SELECT 1"))
        if is_old:
            gc.collect(1)
        del session
        tally.publish("out", 1)
    finally:
        gc.enable()
    assert len(memory_broker.messages("out")) == 1


@pytest.fixture
def joined(shop):
    """A session of SQLAlchemy's recipe for tests, whose outer transaction has the test's data."""
    _tally, sessions = shop
    with (
        sessions.kw["bind"].connect() as outer,
        outer.begin(),
        sessions(bind=outer, join_transaction_mode="create_savepoint") as session,
    ):
        for name in ("user", "order"):
            session.add(Account(id=name, balance=0))
            session.commit()
        yield session


def test_commit_and_then_publish_works_in_the_outer_transaction_of_a_test(shop, joined, memory_broker):
    tally, _sessions = shop
    tally.publish("out", joined.get_one(Account, "order").id)
    assert len(memory_broker.messages("out")) == 1


def test_a_write_counts_in_the_outer_transaction_of_a_test(shop, joined):
    tally, _sessions = shop
    joined.execute(text(SUBTRACT))
    with refused():
        tally.publish("out", 1)


def test_a_forgotten_commit_raises_in_the_outer_transaction_of_a_test(shop, joined):
    tally, _sessions = shop
    tally.publish(joined, "out", joined.get_one(Account, "order").id)
    with pytest.raises(ConfigurationError, match="ended without committing it"):
        joined.close()


def test_a_change_that_was_rolled_back_does_not_count(shop, memory_broker):
    tally, sessions = shop
    with sessions() as session:
        session.commit()
        session.execute(text(SUBTRACT))
        session.rollback()
        tally.publish("out", session.scalar(text("SELECT 1")))
    assert len(memory_broker.messages("out")) == 1


@only("aiosqlite", "sqlalchemy-asyncsession-aiosqlite")
async def test_a_shared_task_that_a_handler_has_created_may_publish_after_the_handler(kit, memory_broker):
    tally = client(kit, memory_broker)
    has_request = asyncio.Event()
    tasks = []

    async def limiter():
        await has_request.wait()
        await tally.publish("out", 1)

    @tally.consumer("in", group="bank")
    async def handle(_message, db):
        await kit.run(db, SUBTRACT)
        tasks.append(asyncio.create_task(limiter()))

    await tally.publish("in", 0)
    async with Running(tally, kit):
        await books(kit, memory_broker)
        has_request.set()
        await tasks[0]
        assert await books(kit, memory_broker) == (-100, 1)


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
@pytest.mark.parametrize(("inner", "outer"), [("default", "other"), ("other", "default")])
def test_a_commit_hook_may_publish_and_cancel_under_atomic_requests_on_two_databases(django_bank, inner, outer):
    from django.db import transaction

    from tallymq.django import publish

    reminder = django_bank.tally.publish("reminders", "pay", delay=timedelta(days=1))

    def hook():
        django_bank.tally.publish("transfers", "plain")
        publish("transfers", "django")
        django_bank.tally.cancel(reminder.id)

    @transaction.atomic(using=outer)
    @transaction.atomic(using=inner)
    def view():
        transaction.on_commit(lambda: django_bank.tally.publish("transfers", "lambda"), using=inner)
        transaction.on_commit(hook, using=inner)

    view()
    assert django_bank.bodies() == ["django", "lambda", "plain"]


@pytest.mark.parametrize("django_bank", ["default"], indirect=True)
def test_a_swallowed_refusal_fails_the_block_of_another_alias(django_bank):
    from django.db import transaction

    from tallymq.django import publish

    with not_committed(), transaction.atomic(using="other"), refused():
        publish("transfers", 1)


@pytest.mark.parametrize("django_bank", ["default"], indirect=True)
def test_the_block_of_djangos_test_case_does_not_count(django_bank):
    from django.test import TestCase

    class Publishing(TestCase):
        def test(self):
            django_bank.tally.publish("transfers", 1)

    unittest.TestSuite([Publishing("test")]).run(unittest.TestResult())
    assert django_bank.bodies() == ["1"]
