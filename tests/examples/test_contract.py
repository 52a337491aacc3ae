"""The SQL of the sending and receiving contracts is what the examples run, and it agrees with the SDK's cleanup."""

import re

import pytest

from tallymq._db import steps
from tallymq._db.adapter import adapter_of, drive
from tallymq._inbox.sql import key_locks
from tallymq._transactions.markers import FENCE_KEPT_MS
from tallymq.databases import schema
from tests.support import contract
from tests.support.servers import Postgres
from tests.support.toolchains import EXAMPLES

HOUR_MS = 3_600_000


@pytest.mark.parametrize(("sources", "quote"), [("java/src/main/java/bank/*.java", '"""'), ("node/*.js", "`")])
def test_an_example_runs_the_statements_of_the_page_and_no_others(sources, quote):
    code = "".join(path.read_text("utf-8") for path in EXAMPLES.glob(sources) if path.name != "saga.js")
    found = [text for text in code.split(quote)[1::2] if "tallymq_" in text or "lock_timeout" in text]
    wanted = [sql for name, sql in contract.STATEMENTS.items() if name != "delete_old_fences"]
    if "java" in sources:
        wanted = [re.sub(r"\$\d", "?", sql) for sql in wanted]
    assert len(wanted) == 11
    assert sorted(sql.split() for sql in found) == sorted(sql.split() for sql in wanted)


@pytest.fixture(scope="module")
def db():
    with Postgres() as server, server.connect() as connection:
        for sql in schema.statements("postgresql"):
            connection.execute(sql)
        yield connection


@pytest.mark.needs_postgres
def test_only_fences_that_the_sdk_would_delete_are_deleted(db):
    old_marker, old_fence, young_fence = (digit * 32 for digit in "123")
    contract.run(db, "insert_marker", old_marker)
    contract.run(db, "insert_fence", old_fence)
    db.execute("UPDATE tallymq_txn SET created_ms = created_ms - %s", [2 * HOUR_MS])
    contract.run(db, "insert_fence", young_fence)
    db.execute("UPDATE tallymq_txn SET created_ms = created_ms - %s", [FENCE_KEPT_MS - HOUR_MS])
    contract.run(db, "delete_old_fences")
    assert db.execute("SELECT txn_id FROM tallymq_txn ORDER BY 1").fetchall() == [(old_marker,), (young_fence,)]


@pytest.mark.needs_postgres
def test_a_delivery_stays_stale_after_the_sdk_has_deleted_the_row_of_its_key(db):
    def is_stale(token):
        values = ("group", "topic", "00000000000000ab", 3, token)
        with db.transaction(force_rollback=token < 20):
            contract.run(db, "lock_key", *values)
            return bool(contract.run(db, "select_newer", *values).fetchall())

    assert [is_stale(20), is_stale(19), is_stale(20)] == [False, True, False]
    drive(adapter_of(db), db, key_locks.clean("postgresql", "group", "topic", "", steps.now_ms() + HOUR_MS))
    assert db.execute("SELECT turn FROM tallymq_turn").fetchall() == [("queue 3",)]
    assert [is_stale(19), is_stale(21)] == [True, False]
