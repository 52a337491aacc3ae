"""The SQL of the sending and receiving contracts is what the example runs, and it agrees with the SDK's cleanup."""

import re

import pytest

from tallymq._db import steps
from tallymq._db.adapter import adapter_of, drive
from tallymq._inbox.sql import key_locks
from tallymq.databases import schema
from tests.support import contract
from tests.support.servers import Postgres
from tests.support.toolchains import NODE_EXAMPLE, ROOT

HOUR_MS = 3_600_000


def test_the_example_runs_the_statements_of_the_manual_and_no_others():
    code = "".join(path.read_text("utf-8") for path in NODE_EXAMPLE.glob("src/tallymq/*.ts"))
    found = {name.lower(): sql.split() for name, sql in re.findall(r"const ([A-Z_]+) = `(.*?)`", code, re.DOTALL)}
    wanted = contract.STATEMENTS | contract.statements_of(ROOT / "docs/table-sql.md")
    assert found == {name: sql.split() for name, sql in wanted.items()}


def test_the_guide_shows_the_examples_code():
    blocks = re.findall(r"```ts\n(.*?)```", contract.PAGE.read_text("utf-8"), re.DOTALL)
    for block, source in zip(blocks, ("src/bank.ts", "orms/drizzle.ts", "orms/prisma.ts"), strict=True):
        assert block in (NODE_EXAMPLE / source).read_text("utf-8")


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
