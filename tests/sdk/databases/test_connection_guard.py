"""What `guard="connection"` does where its hooks do not see. The catalogue covers all that they do see."""

import contextlib
import sqlite3

import psycopg
import psycopg2
import pytest
from sqlalchemy import create_engine, text
from sqlalchemy.orm import Session

from tallymq import ConfigurationError, Retry, Tally
from tests.support.sdk import adapters
from tests.support.sdk.adapters import SUBTRACT
from tests.support.waiting import DEADLINE_S

POSTGRESQL = pytest.param("postgresql", marks=[pytest.mark.long, pytest.mark.needs_postgres])


@pytest.fixture(params=["sqlite", POSTGRESQL])
def bank(request, tmp_path):
    """A bank whose driver is written in C."""
    if request.param == "sqlite":
        made = adapters.sqlite_bank(tmp_path / "bank.db")
    else:
        made = adapters.postgres_bank(request.getfixturevalue("postgres"))
        made.connect = lambda: psycopg2.connect(made.url())
    made.prepare()
    return made


@pytest.fixture
def tally(memory_broker, bank):
    memory_broker.create_topic("out", 1)
    with Tally(memory_broker.url, service="bank", database=bank.connect, guard="connection") as made:
        yield made


@pytest.fixture
def db(bank):
    with contextlib.closing(bank.connect()) as made:
        yield made


def transfer(tally, db, step):
    with tally.transaction(db) as tx:
        tx.publish("out", 1)
        step(tx)


def test_savepoints_withdraw_their_messages_and_leave_no_rows(tally, memory_broker, bank, db):
    with tally.transaction(db) as tx:
        for number in range(1, 41):
            with contextlib.suppress(ZeroDivisionError), tx.savepoint():
                tx.publish("out", number)
                divmod(1, number % 2)
    memory_broker.wait_until_idle(DEADLINE_S)
    assert [each.json() for each in memory_broker.messages("out")] == list(range(1, 41, 2))
    assert {each for (each,) in bank.ask("SELECT txn_id FROM tallymq_txn")} <= set(tx.message_ids)


def test_a_commit_fails_the_block_and_postgresql_refuses_it(tally, memory_broker, bank, db):
    with pytest.raises((ConfigurationError, psycopg2.DataError), match="or use guard=True") as raised:
        transfer(tally, db, lambda _tx: (db.cursor().execute(SUBTRACT), db.commit()))
    assert memory_broker.messages("out") == []
    assert bank.balance() == 1_000 if bank.dialect == "postgresql" else not raised.value.definite


def test_an_exception_after_a_real_commit_is_logged_and_any_other_is_not(tally, db, caplog):
    for steps, errors in (((), 0), ((db.rollback, db.commit), 1)):
        with pytest.raises(ZeroDivisionError):
            transfer(tally, db, lambda _tx, steps=steps: ([each() for each in steps], divmod(1, 0)))
        assert caplog.text.count("may not be undone") == errors


def test_a_handler_that_commits_without_its_inbox_row_is_not_retried(tally, memory_broker, bank):
    @tally.consumer("transfers", retry=Retry(5, "1ms"), group_commit=2, concurrency=1, start_at="earliest")
    def debit(_message, db):
        db.rollback()
        db.cursor().execute(SUBTRACT)
        db.commit()

    for number in range(2):
        tally.publish("transfers", number)
    tally.start()
    memory_broker.wait_until_idle(DEADLINE_S)
    assert ["committed or rolled back" in each.reason for each in memory_broker.dead_letters("transfers", "bank")] == [
        True
    ] * 2
    assert bank.balance() == 800


@pytest.mark.parametrize("commits", [False, True])
def test_a_handler_that_raises_is_retried_only_if_its_transaction_is_intact(tally, memory_broker, bank, commits):
    @tally.consumer("transfers", retry=Retry(2, "1ms"))
    def debit(message, db):
        if commits:
            db.rollback()
        db.cursor().execute(SUBTRACT)
        if commits:
            db.commit()
        if message.attempt == 1:
            raise sqlite3.DataError

    tally.start()
    tally.publish("transfers", 1)
    memory_broker.wait_until_idle(DEADLINE_S)
    memory_broker.advance(1)
    memory_broker.wait_until_idle(DEADLINE_S)
    assert (bank.balance(), len(memory_broker.dead_letters("transfers", "bank"))) == (900, commits)


def test_a_session_may_leave_its_savepoint_to_the_commit(tally, bank):
    engine = create_engine(bank.url("pysqlite" if bank.dialect == "sqlite" else "psycopg2"))
    with Session(engine) as session:
        transfer(tally, session, lambda _tx: (session.begin_nested(), session.execute(text(SUBTRACT))))
    engine.dispose()
    assert bank.balance() == 900


@pytest.mark.parametrize("bank", [POSTGRESQL], indirect=True)
def test_an_earlier_cursor_of_psycopg_is_refused_and_works_again_afterwards(tally, memory_broker, bank):
    with psycopg.connect(bank.url()) as db, db.cursor() as cursor:
        with pytest.raises(ConfigurationError, match="a cursor must come from"):
            transfer(tally, db, lambda _tx: cursor.execute(SUBTRACT))
        cursor.execute(SUBTRACT)
    assert (bank.balance(), memory_broker.messages("out")) == (900, [])
