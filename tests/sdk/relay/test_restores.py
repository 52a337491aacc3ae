"""A restored row keeps its id under any name, and different rows of two copies never share one."""

import uuid

import pytest

from tallymq._base.records import numbered, outgoing
from tallymq._db import lineage
from tallymq._db.identity import Identity
from tallymq._outbox import rows as outbox
from tallymq._relay import restores, status
from tallymq._relay.table import table_of
from tests.support.sdk.backups import SERIAL, Copies, send
from tests.support.sdk.relay import DIALECTS, GROUP, INSERT, Db, every_dialect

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


@pytest.mark.parametrize("db", DIALECTS[2:], indirect=True)
def test_a_restored_row_with_a_time_in_another_zone_keeps_its_id(db: Db, copies: Copies) -> None:
    db.do(f"CREATE TABLE outbox (id {SERIAL['mysql']}, body TEXT, created_at DATETIME)")
    send(db, OUTBOX)
    db.do("INSERT INTO outbox (body, created_at) VALUES ('same', NOW() + INTERVAL 8 HOUR)")
    restored = copies.restore(copies.dump(db))
    assert send(db, OUTBOX) == send(restored, OUTBOX) != []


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


def create_undated_outbox(db: Db) -> None:
    db.do(f"CREATE TABLE outbox (id {SERIAL[db.dialect]}, body TEXT)")


def set_aside(db: Db) -> list[str]:
    sql = f"SELECT body FROM tallymq_rejected WHERE refusal = '{restores.POSSIBLY_SENT}' ORDER BY id"
    return [body for (body,) in db.ask(sql)]


@every_dialect
def test_restored_rows_without_stable_ids_are_set_aside(db: Db, copies: Copies, caplog) -> None:
    create_undated_outbox(db)
    send(db, OUTBOX)
    db.do("INSERT INTO outbox (body) VALUES ('a'), ('b')")
    restored = copies.restore(copies.dump(db))
    assert (len(send(db, OUTBOX)), set_aside(db), caplog.text) == (2, [], "")
    assert (send(restored, OUTBOX), set_aside(restored)) == ([], ["a", "b"])
    assert "may have sent 2 rows" in caplog.text
    restored.do("INSERT INTO outbox (body) VALUES ('new')", "DELETE FROM tallymq_rejected WHERE body = 'a'")
    restored.run(status.retry(db.dialect, OUTBOX, "", ()))
    assert (len(send(restored, OUTBOX)), restored.count("tallymq_rejected")) == (2, 0)


@pytest.mark.parametrize("db", DIALECTS[1:2], indirect=True)
@pytest.mark.parametrize(("is_dated", "has_relay_run"), [(False, True), (False, False), (True, False)])
def test_postgresql_shows_which_rows_were_restored(db: Db, copies: Copies, is_dated: bool, has_relay_run: bool) -> None:
    (create_outbox if is_dated else create_undated_outbox)(db)
    if has_relay_run:
        send(db, OUTBOX)
    db.do(own_row(2020) if is_dated else "INSERT INTO outbox (body) VALUES ('same')")
    restored = copies.restore(copies.dump(db))
    restored.do("INSERT INTO outbox (body) VALUES ('new')")
    assert [(len(send(each, OUTBOX)), set_aside(each)) for each in (db, restored)] == [(1, []), (1, ["same"])]


def test_a_first_relay_warns_of_waiting_rows_without_stable_ids_once(db: Db, caplog) -> None:
    create_undated_outbox(db)
    for _ in range(2):
        db.do("INSERT INTO outbox (body) VALUES ('a')")
        assert len(send(db, OUTBOX)) == 1
    assert caplog.text.count("no ids that survive a restore") == 1


@pytest.mark.sample(1)
@pytest.mark.parametrize("db", DIALECTS[1:], indirect=True)
def test_a_backup_of_an_older_relay_needs_a_trace_of_its_former_name(db: Db, copies: Copies) -> None:
    """The former database is gone, and only its heartbeat is left."""
    db.run(lineage.heartbeat(db.dialect))
    former = Identity(db.dialect, "shop.public" if db.dialect == "postgresql" else "shop", "").stamp
    # That relay has recorded no instance.
    db.do("DELETE FROM tallymq_relay WHERE owner <> 'server'")
    db.do(f"UPDATE tallymq_relay SET producer_group = 'server {former.database:016x} 0'")
    db.do("INSERT INTO tallymq_intake VALUES ('tallymq_messages', 'relay-1', 1)", ROW)
    dump = copies.dump(db)
    unrelated = copies.restore(dump)
    assert (send(unrelated), set_aside(unrelated)) == ([], ["same"])
    assert send(copies.restore(dump, "shop")) == send(copies.restore(dump, "new_shop")) != []


def test_random_digits_of_a_time_do_not_change_the_order(db: Db) -> None:
    db.do(INSERT + ", ".join(f"('t', 'k', '{number}')" for number in range(20)))
    db.take(table_of(columns="order=created_at"))
    assert db.bodies() == [b"%d" % number for number in range(20)]
