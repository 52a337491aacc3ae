"""A second transaction in a handler's database would commit on every attempt, so it is refused."""

import sqlite3
from contextlib import closing, suppress

import pytest
from sqlalchemy import create_engine, event, text
from sqlalchemy.orm import Session, scoped_session, sessionmaker

from tallymq import ConfigurationError, Retry, Tally
from tallymq.celery import InboxTask
from tests.support.sdk.adapter_clients import consume, only
from tests.support.sdk.adapters import ADD, done, entered
from tests.support.sdk.banks import balance
from tests.support.sdk.celery import Shop
from tests.support.waiting import WAIT_S

CREDIT = text(ADD + "1")
on_postgresql = only("sqlalchemy-session-psycopg")


def failure(place):
    return "".join(letter.reason for letter in place.dead_letters("in", "bank"))


def handle_once(place, tally, handler):
    tally.consumer("in", group="bank", retry=Retry(1))(handler)
    tally.publish("in", 1)
    tally.start()
    place.wait_until_idle(WAIT_S)


@only("sqlalchemy-session-psycopg", "sqlalchemy-asyncsession-asyncpg", "sqlalchemy-session-pymysql")
@pytest.mark.parametrize("writes", [True, False])
async def test_a_second_session_may_only_read_even_if_its_refusal_is_caught(kit, memory_broker, writes):
    async def handle(_db, _credit):
        with suppress(ConfigurationError):
            async with entered(kit.sessions.begin()) as second:
                await done(kit.run(second, f"/* a comment */ {ADD}1" if writes else "SELECT balance FROM account"))

    assert await consume(kit, memory_broker, handle) == (0, 0)
    assert ("second session" in failure(memory_broker)) == writes


@on_postgresql
@pytest.mark.parametrize("driver", ["psycopg", ""], ids=["another engine", "only bound"])
def test_a_scoped_session_is_refused_if_the_client_has_only_its_url(kit, memory_broker, driver):
    scoped = scoped_session(kit.sessions)

    def handle(_message, _db):
        with closing(scoped()) as second:
            second.execute(CREDIT)
            second.commit()

    with Tally(memory_broker.url, service="bank", database=kit.bank.url(driver)) as tally:
        if not driver:
            tally.bind(scoped)
        handle_once(memory_broker, tally, handle)
    assert "second session" in failure(memory_broker)
    assert kit.bank.balance() == 1_000


@on_postgresql
@pytest.mark.parametrize(
    ("statement", "is_refused"),
    [
        (f"/* a comment */ {ADD}1", True),
        (f"WITH credit AS ({ADD}1) SELECT 1", True),
        ("WITH found AS (SELECT balance FROM account) SELECT * FROM found", False),
        ("ANALYZE account", False),
    ],
)
def test_a_second_session_with_autocommit_is_refused_before_it_writes(kit, memory_broker, statement, is_refused):
    sessions = sessionmaker(kit.where.execution_options(isolation_level="AUTOCOMMIT"))

    def handle(_message, _db):
        with suppress(ConfigurationError), sessions() as second:
            second.execute(text(statement))

    with Tally(memory_broker.url, service="bank", database=kit.sessions) as tally:
        handle_once(memory_broker, tally, handle)
    assert ("second session" in failure(memory_broker)) == is_refused
    assert kit.bank.balance() == 1_000


@on_postgresql
def test_work_that_is_separate_on_purpose_commits(kit, memory_broker, path):
    engine = kit.where
    elsewhere = create_engine(f"sqlite:///{path}")

    def handle(_message, _db):
        with engine.begin() as connection:
            connection.execute(CREDIT)
        with engine.begin() as connection, Session(connection) as session, session.begin():
            session.execute(CREDIT)
        with engine.execution_options(isolation_level="AUTOCOMMIT").connect() as connection:
            connection.execute(CREDIT)
        with kit.sessions(bind=elsewhere) as session, session.begin():
            session.execute(CREDIT)

    with Tally(memory_broker.url, service="bank", database=kit.sessions) as tally:
        handle_once(memory_broker, tally, handle)
    elsewhere.dispose()
    assert failure(memory_broker) == ""
    assert kit.bank.balance() == 1_003
    assert balance(path) == 1_001


@on_postgresql
def test_a_second_session_may_be_read_only_and_may_audit_a_rollback(kit, memory_broker):
    def audit(_db):
        with kit.sessions.begin() as second:
            second.execute(text(ADD + "10"))
        tally.publish("out", 1)

    def handle(_message, db):
        with kit.sessions.begin() as second:
            second.execute(text("SET TRANSACTION READ ONLY"))
            second.execute(text("SELECT balance FROM account"))
        event.listen(db, "after_rollback", audit)
        db.execute(CREDIT)
        raise TimeoutError

    with Tally(memory_broker.url, service="bank", database=kit.sessions) as tally:
        tally.bind(kit.sessions)
        handle_once(memory_broker, tally, handle)
    assert "TimeoutError" in failure(memory_broker)
    assert kit.bank.balance() == 1_010
    assert len(memory_broker.messages("out")) == 1


@pytest.mark.parametrize("is_same_database", [True, False])
def test_a_block_on_a_second_connection_is_refused_if_db_could_take_its_place(memory_broker, bank, is_same_database):
    path = bank("lilei")
    inbox = path if is_same_database else bank("hanmeimei")
    with Tally(memory_broker.url, group="bank", checker=f"sqlite:///{path}", inbox=f"sqlite:///{inbox}") as tally:

        def handle(_message, _db):
            with closing(sqlite3.connect(path, timeout=0)) as second, tally.transaction(second):
                second.execute(ADD + "1")

        handle_once(memory_broker, tally, handle)
    assert ("second connection" in failure(memory_broker)) == is_same_database
    assert balance(path) == (1_000 if is_same_database else 1_001)


@on_postgresql
def test_celery_may_keep_its_results_in_the_database_of_its_tasks(kit, memory_broker):
    with Tally(memory_broker.url, service="bank", database=kit.sessions) as tally:
        shop = Shop(memory_broker, tally, kit.sessions)
        shop.app.conf.result_backend = f"db+{kit.bank.url('psycopg')}"

        @shop.app.task(base=InboxTask, bind=True, shared=False)
        def credit(task):
            task.db.execute(CREDIT)
            task.update_state(state="PROGRESS")
            task.AsyncResult("an earlier task").forget()
            return task.AsyncResult(task.request.id).state

        with shop.app, shop.connection:
            with kit.sessions.begin():
                result = credit.delay()
            shop.finish(1)
            assert result.get(WAIT_S) == "PROGRESS"
    assert kit.bank.balance() == 1_001
