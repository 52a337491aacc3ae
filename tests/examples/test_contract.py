"""The SQL of the receiving contract agrees with the SDK's cleanup."""

import pytest

from tallymq._db import steps
from tallymq._db.adapter import adapter_of, drive
from tallymq._inbox.sql import key_locks
from tallymq.databases import schema
from tests.support import contract
from tests.support.servers import Postgres

HOUR_MS = 3_600_000


@pytest.fixture(scope="module")
def db():
    with Postgres() as server, server.connect() as connection:
        for sql in schema.statements("postgresql"):
            connection.execute(sql)
        yield connection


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
