"""A restored row keeps its id under any name, and different rows of two copies never share one."""

# ruff: noqa: F811 - fixtures

import uuid

import pytest

from tallymq._base.records import numbered, outgoing
from tallymq._outbox import rows as outbox
from tallymq.relay import status
from tallymq.relay.table import table_of
from tests.sdk.relay.conftest import DIALECTS, GROUP, INSERT, Db, every_dialect
from tests.sdk.relay.copies import SERIAL, Copies, copies, send  # noqa: F401 - a fixture

pytestmark = pytest.mark.long

ROW = INSERT + "('t', 'k', 'same')"
OUTBOX = table_of("outbox", topic="t")


def create_outbox(db: Db) -> None:
    """Create a table whose times are whole seconds."""
    db.do(f"CREATE TABLE outbox (id {SERIAL[db.dialect]}, body TEXT, created_at TIMESTAMP(0) NULL)")


def own_row(year: int, table: str = "outbox") -> str:
    return f"INSERT INTO {table} (body, created_at) VALUES ('same', '{year}-01-01 10:00:00')"


@pytest.mark.sample(3)
@pytest.mark.parametrize("has_relay_run", [False, True])
@every_dialect
def test_restored_rows_keep_their_ids(db: Db, copies: Copies, has_relay_run: bool) -> None:
    if has_relay_run:
        send(db)
    db.run(outbox.defer(GROUP, [numbered(outgoing("t", b"of outbox mode"))]))
    db.do(ROW, ROW)
    restored = copies.restore(copies.dump(db))
    db.do(ROW)
    restored.do(ROW)
    original, again = send(db), send(restored)
    assert (again[:3], len({*original, *again})) == (original[:3], 5)


@every_dialect
def test_equal_rows_of_two_copies_get_different_ids(db: Db, copies: Copies) -> None:
    create_outbox(db)
    send(db, OUTBOX)
    db.do(own_row(2020))
    dump = copies.dump(db)
    all_three = [db, copies.restore(dump), copies.restore(dump)]
    if db.dialect != "sqlite":
        for each in all_three:
            each.do(own_row(2037))
    restored, *new = zip(*(send(each, OUTBOX) for each in all_three), strict=True)
    for each in all_three:
        each.do(own_row(2021))
    new += zip(*(send(each, OUTBOX) for each in all_three), strict=True)
    assert (len(set(restored)), {len(set(ids)) for ids in new}) == (1, {3})


def test_rows_keep_their_ids_through_a_restore_of_a_restore(db: Db, copies: Copies) -> None:
    chain = [db]
    for _ in range(3):
        chain[-1].read()
        chain[-1].do(ROW)
        chain.append(copies.restore(copies.dump(chain[-1])))
    *earlier, last = map(send, chain)
    assert earlier == [last[:1], last[:2], last]


def test_a_retried_row_keeps_its_id(db: Db, copies: Copies) -> None:
    db.do("INSERT INTO tallymq_messages (topic, headers) VALUES ('t', 'bad')")
    send(db)
    db.do("UPDATE tallymq_rejected SET headers = NULL")
    db.run(status.retry(db.dialect, table_of(), "", ()))
    restored = copies.restore(copies.dump(db))
    assert send(db) == send(restored) != []


def test_a_row_with_a_uuid_and_no_serial_number_keeps_its_id(db: Db, copies: Copies) -> None:
    table = table_of("outbox", "order=id", "t")
    db.do("CREATE TABLE outbox (id TEXT PRIMARY KEY, body, created_at) WITHOUT ROWID")
    dumps = []
    for number in range(2):
        db.do(f"INSERT INTO outbox VALUES ('{uuid.UUID(int=number)}', '', '2020-01-01 10:00:00')")
        dumps.append(copies.dump(db))
        assert send(db, table) == send(copies.restore(dumps[-1]), table) != []


@pytest.mark.sample(1)
@every_dialect
def test_a_renamed_table_keeps_its_ids(db: Db, copies: Copies) -> None:
    create_outbox(db)
    send(db, OUTBOX)
    db.do(own_row(2020))
    restored = copies.restore(copies.dump(db))
    restored.do("ALTER TABLE outbox RENAME TO renamed")
    restored.read(table_of("renamed", topic="t"))
    restored.do("ALTER TABLE renamed RENAME TO renamed_again")
    assert send(db, OUTBOX) == send(restored, table_of("renamed_again", topic="t")) != []


@pytest.mark.sample(1)
@pytest.mark.parametrize("db", DIALECTS[1:], indirect=True)
def test_a_table_in_a_renamed_schema_keeps_its_ids(db: Db, copies: Copies) -> None:
    create_outbox(db)
    table = table_of("bank.outbox" if db.dialect == "mysql" else "public.outbox", topic="t")
    send(db, table)
    db.do(own_row(2020))
    restored = copies.restore(copies.dump(db))
    schema = restored.url.rpartition("/")[2]
    if db.dialect == "postgresql":
        restored.do(f"CREATE SCHEMA {schema}", f"ALTER TABLE outbox SET SCHEMA {schema}")
    assert send(db, table) == send(restored, table_of(f"{schema}.outbox", topic="t")) != []


def test_equal_rows_of_two_tables_get_different_ids(db: Db) -> None:
    create_outbox(db)
    db.do(f"CREATE TABLE other (id {SERIAL['sqlite']}, body, created_at)", own_row(2020), own_row(2020, "other"))
    assert send(db, OUTBOX) != send(db, table_of("other", topic="t"))


def test_random_digits_of_a_time_do_not_change_the_order(db: Db) -> None:
    db.do(INSERT + ", ".join(f"('t', 'k', '{number}')" for number in range(20)))
    db.take(table_of(columns="order=created_at"))
    assert db.bodies() == [b"%d" % number for number in range(20)]
