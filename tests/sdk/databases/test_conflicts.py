"""The inbox causes no serialization failures of its own, and retries conflicts wherever they occur."""

import asyncio
import contextlib
import threading
from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest

from tallymq import Reject, StaleAttempt
from tallymq._db import steps
from tallymq._db.adapter import adapter_of, drive
from tallymq._db.sources import source_of
from tallymq._inbox import bound
from tallymq._inbox import inbox as _inbox
from tallymq._inbox.inbox import Inbox
from tallymq._inbox.rows import InboxRows
from tallymq._inbox.sql import key_locks
from tests.support.sdk import adapters
from tests.support.sdk.adapters import ADD, delivered, raise_if
from tests.support.waiting import DEADLINE_S, wait_for

SERIALIZABLE = "?options=-c%20default_transaction_isolation%3Dserializable"
FAIL_AT_COMMIT = """
    DROP SEQUENCE IF EXISTS commits; CREATE SEQUENCE commits;
    CREATE OR REPLACE FUNCTION fail() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN
        IF nextval('commits') <= {times} THEN RAISE 'conflict' USING ERRCODE = '{state}'; END IF; RETURN NULL; END$$;
    CREATE CONSTRAINT TRIGGER fail AFTER UPDATE ON account INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION fail()
"""


@pytest.fixture
def bank(postgres):
    made = adapters.postgres_bank(postgres)
    made.prepare()
    return made


@pytest.fixture
def inbox():
    """A factory of inboxes, which are closed after the test."""
    with contextlib.ExitStack() as made:
        yield lambda where: made.enter_context(contextlib.closing(Inbox(source_of(where), "bank-b", "transfers")))


@pytest.fixture(autouse=True)
def short_pauses(monkeypatch):
    monkeypatch.setattr(_inbox, "CONFLICT_PAUSE_S_MAX", 0.001)


@pytest.mark.needs_postgres
def test_overlapping_handlers_of_different_keys_do_not_conflict_at_serializable(bank, inbox, monkeypatch):
    monkeypatch.setattr(_inbox, "CONFLICT_RETRIES_MAX", 0)
    together = threading.Barrier(4)

    def handle(number):
        message = delivered(number, token=number, key=2 * number)
        return inbox(bank.url() + SERIALIZABLE).handle([message], lambda _db: together.wait(DEADLINE_S))

    with ThreadPoolExecutor(4) as threads:
        assert list(threads.map(handle, range(1, 5))) == [True] * 4


@pytest.mark.needs_postgres
def test_the_inbox_takes_no_predicate_lock(bank, inbox):
    with psycopg.connect(bank.url() + SERIALIZABLE) as overlapping:
        # Predicate locks outlive their transaction for as long as one that overlapped it is open.
        overlapping.execute("SELECT 1")
        assert inbox(bank.url() + SERIALIZABLE).handle([delivered(1, token=5)], lambda _db: None)
        locked = bank.ask("SELECT relation::regclass::text FROM pg_locks WHERE mode = 'SIReadLock'")
        # No handler writes the pruned points, so reading them cannot make two handlers conflict.
        assert [name for (name,) in locked if not name.startswith("tallymq_pruned")] == []


@pytest.mark.needs_postgres
def test_a_stale_delivery_is_detected_at_serializable_by_its_key_and_by_the_watermark(bank, inbox):
    worker = inbox(bank.url() + SERIALIZABLE)

    def handle(amount, token):
        return worker.handle([delivered(amount, token)], lambda db: db.execute(ADD + str(amount)))

    assert handle(1, token=9)
    assert handle(2, token=9)
    with pytest.raises(StaleAttempt):
        handle(4, token=8)
    worker.run(
        lambda dialect: key_locks.clean(dialect, "bank-b", "transfers", "", steps.now_ms() + 60_000), commit=True
    )
    assert bank.ask("SELECT turn, token FROM tallymq_turn") == [("queue 1", 9)]
    with pytest.raises(StaleAttempt):
        handle(8, token=8)
    assert handle(16, token=10)
    assert bank.balance() == 1019


@pytest.mark.needs_postgres
@pytest.mark.parametrize(
    ("name", "state"),
    [
        ("psycopg", "40001"),
        ("psycopg", "40P01"),
        ("asyncpg", "40001"),
        ("sqlalchemy-session-psycopg2", "40001"),
        ("sqlalchemy-asyncsession-asyncpg", "40001"),
    ],
)
async def test_a_conflict_at_commit_is_retried_in_place(bank, name, state):
    with bank.connect() as connection:
        connection.execute(FAIL_AT_COMMIT.format(times=2, state=state))
    kit, calls = await adapters.make(name, bank), []
    worker = Inbox(source_of(kit.sessions or kit.where), "bank-b", "transfers", is_async=kit.is_async)

    def handler(db):
        calls.append(db)
        return kit.run(db, ADD + "1")

    if kit.is_async:
        assert await worker.handle([delivered(1, token=5)], handler)
        await worker.close()
    else:
        assert await asyncio.to_thread(worker.handle, [delivered(1, token=5)], handler)
        worker.close()
    await kit.close()
    assert (len(calls), bank.balance()) == (3, 1001)


@pytest.mark.needs_postgres
@pytest.mark.parametrize(("state", "tries"), [("40001", _inbox.CONFLICT_RETRIES_MAX + 1), ("23514", 1)])
def test_retries_are_bounded_and_for_conflicts_only(bank, inbox, state, tries):
    with bank.connect() as connection:
        connection.execute(FAIL_AT_COMMIT.format(times=100, state=state))
    with pytest.raises(psycopg.errors.lookup(state)):
        inbox(bank.url()).handle([delivered(1, token=5)], lambda db: db.execute(ADD + "1"))
    assert (bank.ask("SELECT last_value FROM commits"), bank.balance()) == ([(tries,)], 1000)


@pytest.mark.needs_postgres
@pytest.mark.parametrize("wrapper", [None, LookupError, Reject])
def test_a_conflict_in_the_handlers_own_statement_is_retried_unless_it_gives_a_verdict(bank, inbox, wrapper):
    def handler(db):
        if bank.balance() == 1000:
            with bank.connect() as other:
                other.execute(ADD + "10")
        try:
            db.execute(ADD + "1")
        except psycopg.errors.SerializationFailure as error:
            raise_if(wrapper and wrapper(str(error)))
            raise

    with pytest.raises(Reject) if wrapper is Reject else contextlib.nullcontext():
        inbox(bank.url() + SERIALIZABLE).handle([delivered(1, token=5)], handler)
    assert bank.balance() == (1010 if wrapper is Reject else 1011)


@pytest.mark.needs_mariadb
def test_a_deadlock_on_the_inbox_tables_is_retried_in_place(mariadb, inbox, monkeypatch):
    monkeypatch.setattr(bound, "LONG", bound.LONG._replace(mariadb_s=60))
    bank = adapters.mariadb_bank(mariadb)
    bank.prepare()
    message = delivered(1, token=5)
    waiting = "SHOW GLOBAL STATUS LIKE 'Innodb_row_lock_current_waits'"
    with contextlib.closing(bank.connect()) as other, ThreadPoolExecutor(1) as thread:
        stack = adapter_of(other)
        # InnoDB aborts the transaction that has changed fewer rows.
        other.cursor().executemany("INSERT INTO account VALUES (%s, 0)", [(f"z{each}",) for each in range(20)])
        drive(
            stack,
            other,
            key_locks.take("mysql", "bank-b", "transfers", [key_locks.FencingToken(1, message.key_hash, 4)]),
        )
        handled = thread.submit(inbox(bank.url()).handle, [message], lambda db: adapters.on_cursor(db, ADD + "1"))
        wait_for("the worker's lock wait", lambda: bank.ask(waiting)[0][1] != "0")
        assert drive(stack, other, InboxRows("bank-b").insert("mysql", [(message.id, message)])) == 1
        other.rollback()
        assert handled.result(DEADLINE_S)
    assert bank.balance() == 1001
