"""A client waits for the synchronous replica before it acts on a row that it has only read."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing

import pytest

from tallymq._base.records import outgoing
from tallymq._db import status, txn_table
from tallymq._db.adapter import adapter_of, drive
from tallymq._db.sources import source_of
from tallymq._inbox.inbox import Inbox
from tallymq._outbox import leases, rows
from tallymq._relay import moving
from tallymq._relay.layout import layout_of
from tallymq._relay.table import table_of
from tallymq.databases.schema import statements
from tests.support.replicas import MySqlPair, PostgresPair, ask
from tests.support.sdk.adapters import delivered
from tests.support.waiting import wait_for

pytestmark = pytest.mark.long
POSTGRES = pytest.param(PostgresPair, marks=[pytest.mark.needs_postgres, pytest.mark.needs_pgbouncer])
MYSQL = pytest.param(MySqlPair, marks=[pytest.mark.needs_mysql, pytest.mark.soak])
CHECKED, FENCED = "a" * 32, "b" * 32


@pytest.mark.parametrize("kind", [POSTGRES, MYSQL])
def test_checks_relays_and_duplicates_wait_for_the_replica_and_leave_no_rows(kind):
    def run(made):
        with closing(pair.connect()) as connection:
            return drive(adapter_of(connection), connection, made)

    def is_duplicate():
        with closing(Inbox(source_of(pair.url), "g", "t")) as inbox:
            return not inbox.handle([delivered(1, 0)], lambda _db: None)

    with ThreadPoolExecutor(6) as pool, ExitStack() as stack:
        pair = kind(stack, is_synchronous=True)
        for sql in statements(dialect := pair.dialect):
            ask(pair, sql)
        run(txn_table.write_markers([CHECKED, FENCED]))
        assert not is_duplicate()
        run(rows.defer("g", [outgoing("t", b"")]))
        held = run(leases.acquire(dialect, "g", "owner"))
        readers = [
            is_duplicate,
            lambda: run(txn_table.durably_committed(dialect, [CHECKED]))[CHECKED],
            lambda: run(txn_table.fence(dialect, [FENCED]))[FENCED],
            lambda: run(leases.advance(dialect, held, leases.Published())).rows,
        ]
        if dialect == "postgresql":
            header = run(status.current())
            readers.append(lambda: run(status.durable_statuses(dialect, {CHECKED: header}))[CHECKED])
        pair.cut_off_replica()
        reading = [pool.submit(each) for each in readers]
        wait_for("the commits", lambda: pair.waiting_commits() + sum(each.done() for each in reading) >= len(readers))
        assert [each.result() for each in reading if each.done()] == []
        pair.reconnect_replica()
        assert all(each.result(60) for each in reading)
        assert [len(ask(pair, f"SELECT 1 FROM tallymq_{name}")) for name in ("txn", "inbox")] == [2, 1]


@pytest.mark.needs_postgres
@pytest.mark.needs_pgbouncer
def test_a_relayed_row_waits_for_the_replica_once_before_it_is_published():
    def run(made):
        with closing(pair.connect()) as connection:
            return drive(adapter_of(connection), connection, made)

    with ThreadPoolExecutor(1) as pool, ExitStack() as stack:
        pair = PostgresPair(stack, is_synchronous=True)
        for sql in (*statements("postgresql"), "INSERT INTO tallymq_messages (topic) VALUES ('t')"):
            ask(pair, sql)
        batch = run(moving.read(run(layout_of("postgresql", table_of())), "g"))
        pair.cut_off_replica()
        assert pool.submit(run, moving.move(batch, batch.encoded(), "g")).result(60)
        acquiring = pool.submit(run, leases.acquire("postgresql", "g", "owner"))
        wait_for("the commit", lambda: pair.waiting_commits() or acquiring.done())
        assert not acquiring.done()
        pair.reconnect_replica()
        assert len(acquiring.result(60).rows) == 1
