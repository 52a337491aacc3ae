"""On PostgreSQL one statement records a message and locks its key, and the watermark may be read after the handler."""

from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from datetime import UTC, datetime

import pytest
import sqlalchemy
from sqlalchemy.orm import sessionmaker

from tallymq import StaleAttempt
from tallymq._db import steps
from tallymq._db.adapter import adapter_of, drive
from tallymq._db.sources import source_of
from tallymq._inbox.bound import Bound, Wait
from tallymq._inbox.inbox import Inbox
from tallymq._inbox.rows import InboxRows
from tallymq._inbox.sql import key_locks
from tests.support.sdk import adapters
from tests.support.sdk.adapter_clients import consume, only
from tests.support.sdk.adapters import delivered, on_session
from tests.support.waiting import DEADLINE_S

pytestmark = pytest.mark.needs_postgres

CREDIT = "UPDATE public.account SET balance = balance + 1"
TENANT = """
    DROP SCHEMA IF EXISTS tenant CASCADE; CREATE SCHEMA tenant; CREATE TABLE tenant.tallymq_turn (LIKE tallymq_turn);
    GRANT ALL ON account TO pg_monitor
"""


@pytest.fixture
def bank(postgres):
    made = adapters.postgres_bank(postgres)
    made.prepare()
    return made


class Worker:
    """An inbox with a time limit on SQLAlchemy's sessions, whose insert needs a query after the handler."""

    def __init__(self, engine):
        self.calls = 0
        self.statements = []
        # Tests keep an insert waiting while they act, which may take long on a busy machine.
        bound = Bound()
        bound.wait = Wait(postgresql_ms=60_000, mariadb_s=60, mysql_s=60)
        source = source_of(sessionmaker(engine))
        self._inbox = Inbox(source, "bank-b", "transfers", may_be_abandoned=True, bound=bound)
        sqlalchemy.event.listen(engine, "before_cursor_execute", lambda *given: self.statements.append(given[2]))

    def handle(self, message, *first):
        def credit(db):
            self.calls += 1
            for sql in (*first, CREDIT):
                on_session(db, sql)

        self.calls = 0
        self.statements.clear()
        # An old message would make the worker read the horizons.
        return self._inbox.handle([replace(message, visible_time=datetime.now(UTC))], credit)


@pytest.fixture
def worker(bank, request):
    engine = sqlalchemy.create_engine(bank.url("psycopg"), isolation_level=getattr(request, "param", "READ COMMITTED"))
    yield Worker(engine)
    engine.dispose()


def clean_up(db):
    drive(adapter_of(db), db, key_locks.clean("postgresql", "bank-b", "transfers", "", steps.now_ms() + 60_000))


def test_the_watermark_joins_the_last_query_once_a_handler_has_kept_its_role_and_search_path(worker):
    worker.handle(delivered(1, token=1))
    assert len(worker.statements) == 4
    worker.handle(delivered(2, token=2))
    assert len(worker.statements) == 3


@pytest.mark.parametrize("again", [{}, {"id": "f" * 32}], ids=["by its id", "by its outbox id"])
def test_a_duplicate_leaves_its_keys_row_alone(bank, worker, again):
    message = replace(delivered(1, token=5), outbox_id="e" * 32)
    assert worker.handle(message)
    assert not worker.handle(replace(message, attempt_token=6, **again))
    assert worker.calls == 0
    assert bank.ask("SELECT token FROM tallymq_turn") == [(5,)]


@pytest.mark.parametrize("is_cleaned", [False, True])
def test_a_stale_delivery_does_not_reach_the_handler(bank, worker, is_cleaned):
    worker.handle(delivered(1, token=9))
    if is_cleaned:
        with bank.connect() as db:
            clean_up(db)
    with pytest.raises(StaleAttempt):
        worker.handle(delivered(2, token=8))
    assert worker.calls == 0


@pytest.mark.parametrize("worker", ["READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"], indirect=True)
def test_a_delivery_is_stale_if_its_keys_row_is_deleted_while_it_waits(bank, worker):
    worker.handle(delivered(1, token=9))
    with ThreadPoolExecutor(1) as thread, bank.connect() as cleaner:
        clean_up(cleaner)
        handled = thread.submit(worker.handle, delivered(2, token=8))
        bank.wait_for_blocked_transaction()
        cleaner.commit()
        with pytest.raises(StaleAttempt):
            handled.result(DEADLINE_S)
    assert bank.balance() == 1_001


@pytest.mark.parametrize("is_deferred", [False, True])
def test_the_watermark_is_read_after_the_lock_and_the_inbox_row_is_locked_first(bank, worker, is_deferred):
    if is_deferred:
        worker.handle(delivered(1, token=1, key=9))
    before = bank.balance()
    message = delivered(2, token=8)
    with ThreadPoolExecutor(1) as thread, bank.connect() as holder, bank.connect() as other:
        drive(adapter_of(holder), holder, InboxRows("bank-b").insert("postgresql", [(message.id, message)]))
        handled = thread.submit(worker.handle, message)
        bank.wait_for_blocked_transaction()
        # The waiting insert has its snapshot, and does not hold the key. So it sees neither this token nor its cleanup.
        other.execute("SET lock_timeout = '10s'")
        later = key_locks.FencingToken(message.queue, message.key_hash, 9)
        drive(adapter_of(other), other, key_locks.take("postgresql", "bank-b", "transfers", [later]))
        clean_up(other)
        other.commit()
        holder.rollback()
        with pytest.raises(StaleAttempt):
            handled.result(DEADLINE_S)
    assert worker.calls == is_deferred
    assert bank.balance() == before


@pytest.mark.parametrize("switch", ["search_path = nowhere", "search_path = tenant", "ROLE pg_monitor"])
@pytest.mark.parametrize("is_first", [True, False])
def test_a_handler_may_change_its_role_or_search_path(bank, worker, switch, is_first):
    with bank.connect() as db:
        db.execute(TENANT)
    if not is_first:
        worker.handle(delivered(1, token=1))
    before = bank.balance()
    assert worker.handle(delivered(2, token=2), f"SET LOCAL {switch}")
    assert worker.calls == (1 if is_first else 2)
    assert worker.handle(delivered(3, token=3))
    assert worker.handle(delivered(4, token=4), f"SET LOCAL {switch}")
    assert worker.calls == 1
    assert bank.balance() == before + 3


def test_a_time_limit_costs_no_statement_without_key_order_either(worker):
    worker.handle(delivered(1, token=0))
    assert len(worker.statements) == 3


@only("sqlalchemy-session-psycopg")
async def test_the_second_call_uses_no_attempt_and_publishes_once(kit, memory_broker):
    calls = []

    async def handle(db, credit):
        calls.append(db)
        await credit(1)
        if len(calls) > 1:
            kit.run(db, "SET LOCAL search_path = pg_catalog, public")

    memory_broker.create_topic("in", order="key")
    assert await consume(kit, memory_broker, handle, 2, key="k", handler_timeout_s=DEADLINE_S) == (2, 2)
    assert len(calls) == 3
