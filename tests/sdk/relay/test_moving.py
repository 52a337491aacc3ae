"""Rows of a source table reach the outbox once, in order and as they were written, or are set aside whole."""

import contextlib
import json
import time
import uuid

import psycopg
import pymysql
import pytest

from tallymq import ConfigurationError
from tallymq._base.records import RECORD_BYTES_MAX
from tallymq._db.adapter import adapter_of
from tallymq._relay import moving, source_rows, status
from tallymq._relay.encoding import Rejection, encode_rows, time_of
from tallymq._relay.table import table_of
from tallymq.proto.headers import outbox_id
from tests.support.sdk.relay import DIALECTS, GROUP, INSERT, Db, every_dialect, headers_of
from tests.support.waiting import wait_for

DEBEZIUM = table_of("outbox", "debezium", "outbox.event.{}")
IN_AN_HOUR = {
    "sqlite": "datetime('now', '+1 hour')",
    "postgresql": "now() + interval '1 hour'",
    "mysql": "NOW() + INTERVAL 1 HOUR",
}


def blob(db: Db, digits: str) -> str:
    return f"'\\x{digits}'" if db.dialect == "postgresql" else f"X'{digits}'"


@every_dialect
def test_every_column_reaches_the_message(db: Db) -> None:
    db.do(
        INSERT
        + """('transfers', '账户', '{"amount":  100}'), ('transfers', NULL, 'né 🙂'), ('transfers', 'k', NULL)""",
        "INSERT INTO tallymq_messages (topic, body_bytes, tag, headers, deliver_at) VALUES "
        f"""('later', {blob(db, "00ff")}, 'urgent', '{{"a": "b", "n": 1.50, "z": null}}', {IN_AN_HOUR[db.dialect]})""",
    )
    (waiting,) = db.run(status.backlogs(db.dialect, table_of()))
    assert (waiting.waiting, waiting.oldest_age_ms < 600_000) == (4, True)
    db.take()
    assert [(topic, each.key, each.body, each.tag, headers_of(each)) for topic, each in db.outbox()] == [
        ("transfers", "账户".encode(), b'{"amount":  100}', "", {"content-type": b"application/json"}),
        ("transfers", b"", "né 🙂".encode(), "", {"content-type": b"text/plain; charset=utf-8"}),
        ("transfers", b"k", b"", "", {}),
        ("later", b"", b"\x00\xff", "urgent", {"a": b"b", "n": b"1.50"}),
    ]
    assert len({outbox_id(*each) for each in db.outbox()} - {""}) == 4
    ((due_ms,),) = db.ask("SELECT delivery_time_ms FROM tallymq_outbox WHERE delivery_time_ms > 0")
    assert due_ms / 1000 == pytest.approx(time.time() + 3600, abs=600)
    assert db.count("tallymq_messages") == 0


@every_dialect
def test_a_trigger_publishes_and_a_rollback_does_not(db: Db) -> None:
    insert = INSERT + "('balances', NEW.id, NEW.balance)"
    trigger = "CREATE TRIGGER changed AFTER UPDATE ON account FOR EACH ROW"
    if db.dialect == "postgresql":
        function = f"CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN {insert}; RETURN NULL; END$$"
        db.do(function, f"{trigger} EXECUTE FUNCTION f()")
    else:
        db.do(f"{trigger} BEGIN {insert}; END")
    db.ask("UPDATE account SET balance = 1 WHERE id = 'it'" + (" RETURNING id" if db.dialect == "postgresql" else ""))
    db.do("UPDATE account SET balance = 2")
    db.take()
    assert db.bodies() == [b"2"]


@pytest.mark.parametrize("db", DIALECTS[1:], indirect=True)
def test_an_open_transaction_blocks_nothing_and_its_row_is_not_skipped(db: Db) -> None:
    with contextlib.closing(db.connect()) as slow:
        slow.cursor().execute(INSERT + "('t', 'a', 'slow')")
        db.do(INSERT + ", ".join(["('t', 'b', 'quick')"] * 20))
        db.take()
        slow.commit()
    db.take()
    assert db.bodies() == [*[b"quick"] * 20, b"slow"]


@pytest.mark.parametrize("db", DIALECTS[2:], indirect=True)
@pytest.mark.parametrize(
    "kind", ["CHAR(36) CHARSET latin1", "VARCHAR(36) COLLATE utf8mb4_unicode_ci", "BINARY(32)", "UUID"]
)
def test_an_open_transaction_blocks_nothing_with_any_kind_of_id(db: Db, kind: str) -> None:
    insert = "INSERT INTO outbox VALUES (REPLACE(UUID(), '-', ''), 'x')"
    db.do(f"CREATE TABLE outbox (id {kind} PRIMARY KEY, body TEXT)", *[insert] * 20)
    with contextlib.closing(db.connect()) as slow:
        slow.cursor().execute(insert)
        db.take(table_of("outbox", "order=id", "t"))
    assert db.count("tallymq_outbox") == 20


@every_dialect
def test_of_two_relays_that_read_the_same_rows_one_moves_them(db: Db) -> None:
    db.do(INSERT + "('t', 'k', '1')")
    first, second = db.read(), db.read()
    assert db.move(first)
    # SQLite reuses the ids of a table without AUTOINCREMENT, so finding the id again proves nothing.
    overriding = "OVERRIDING SYSTEM VALUE" if db.dialect == "postgresql" else ""
    db.do(f"INSERT INTO tallymq_messages (id, topic, body) {overriding} VALUES (1, 't', '2')")
    assert not db.move(second)
    db.take()
    assert db.bodies() == [b"1", b"2"]


@pytest.mark.parametrize("db", DIALECTS[1:], indirect=True)
def test_a_relay_that_freezes_before_its_commit_loses_its_locks(db: Db, monkeypatch: pytest.MonkeyPatch) -> None:
    db.do(INSERT + "('t', 'k', '1')")
    batch = db.read()

    def other_relay_moves() -> bool:
        with contextlib.suppress(psycopg.errors.LockNotAvailable, pymysql.OperationalError):
            return db.move(batch)

    with contextlib.closing(db.connect()) as frozen:
        adapter = adapter_of(frozen)
        adapter.own(frozen)
        with monkeypatch.context() as patch:
            patch.setattr("tallymq._outbox.rows.SILENT_S_MAX", 2)
            steps = moving.move(batch, encode_rows(batch.layout.name, batch.rows), GROUP)
            statement = next(steps)
            while statement.sql != "COMMIT":
                statement = steps.send(adapter.execute(frozen, statement))
        wait_for("the other relay to move the row", other_relay_moves)
    assert db.bodies() == [b"1"]


@pytest.mark.parametrize("ids", [("1", "1"), ("1", "NULL")])
def test_ids_that_do_not_identify_their_rows_move_nothing(db: Db, ids: tuple[str, str]) -> None:
    db.do("CREATE TABLE outbox (id INTEGER, body TEXT)", f"INSERT INTO outbox VALUES ({ids[0]}, 'a'), ({ids[1]}, 'b')")
    with pytest.raises(source_rows.RowsChanged, match="unique and not NULL"):
        db.take(table_of("outbox", topic="t"))
    assert [db.count(each) for each in ("outbox", "tallymq_outbox", "tallymq_rejected")] == [2, 0, 0]


@pytest.mark.long
@every_dialect
def test_bad_rows_are_set_aside_whole_and_can_be_corrected(db: Db) -> None:
    db.do(
        "INSERT INTO tallymq_messages (topic, message_key, body, headers) VALUES ('no good', 'k', 'first', NULL), "
        f"('t', 'k', 'second', '[1]'), ('t', 'k', 'good', NULL), ('t', 'k', '{'x' * (RECORD_BYTES_MAX + 1)}', NULL)"
    )
    db.take()
    assert db.bodies() == [b"good"]
    assert db.ask("SELECT source_id, refusal, topic, headers, LENGTH(body) FROM tallymq_rejected ORDER BY id") == [
        ("1", "ILLEGAL_NAME", "no good", None, 5),
        ("2", "ILLEGAL_RECORD", "t", "[1]", 6),
        ("4", "BATCH_TOO_LARGE", "t", None, RECORD_BYTES_MAX + 1),
    ]
    assert not db.read().rows
    db.do("UPDATE tallymq_rejected SET topic = 't'")
    assert db.run(status.retry(db.dialect, table_of(), "", ())) == 3
    db.take()
    assert db.bodies() == [b"good", b"first"]
    rows = db.run(status.rejected_rows(db.dialect, db.run(status.backlogs(db.dialect, table_of())), 1))
    assert [(each.source_id, each.reason) for each in rows] == [("2", "The headers are not a JSON object.")]


def test_invalid_text_in_sqlite_does_not_break_the_status(db: Db) -> None:
    db.do("INSERT INTO tallymq_messages (topic, created_at) VALUES (x'ff', x'ff')")
    (backlog,) = db.run(status.backlogs(db.dialect, table_of()))
    assert (backlog.waiting, backlog.oldest_age_ms) == (1, None)
    db.take()
    (row,) = db.run(status.rejected_rows(db.dialect, db.run(status.backlogs(db.dialect, table_of())), 1))
    assert (row.topic, row.refusal) == ("\N{REPLACEMENT CHARACTER}", "ILLEGAL_NAME")


@every_dialect
def test_only_a_named_row_is_sent_again_after_a_rollback(db: Db) -> None:
    db.do(INSERT + "('t', 'k', '1'), ('t', 'k', '2')")
    db.take()
    db.do(
        f"UPDATE tallymq_outbox SET txn_id = '{'a' * 32}', "
        "refusal = CASE row_id WHEN 1 THEN 'ALREADY_ROLLED_BACK' ELSE 'FOREIGN_HANDLE' END"
    )
    assert [db.run(status.retry(db.dialect, table_of(), GROUP, ids)) for ids in ((), (), (1,))] == [1, 0, 1]
    rows = db.ask("SELECT TRIM(txn_id), refusal FROM tallymq_outbox ORDER BY row_id")
    assert rows == [("", None), ("a" * 32, None)]


@every_dialect
def test_debeziums_table_is_read_in_the_order_of_insertion(db: Db) -> None:
    identity, payload = {"sqlite": ("TEXT", "TEXT"), "postgresql": ("uuid", "jsonb"), "mysql": ("BINARY(16)", "JSON")}[
        db.dialect
    ]
    names = "aggregatetype VARCHAR(255), aggregateid VARCHAR(255), type VARCHAR(255)"
    db.do(f"CREATE TABLE outbox (id {identity} PRIMARY KEY, {names}, payload {payload})")
    if db.dialect != "sqlite":
        with pytest.raises(ConfigurationError, match="order of its rows") as raised:
            db.read(DEBEZIUM)
        assert not db.read(table_of("outbox", "debezium,order=id")).rows
        db.do(raised.value.hint.removeprefix("Run ").partition(", or")[0])
    ids = [uuid.UUID(int=9 - n) for n in range(5)]
    for n, each in enumerate(ids):
        value = blob(db, each.hex) if db.dialect == "mysql" else f"'{each}'"
        columns = "id, aggregatetype, aggregateid, type, payload"
        db.do(f"""INSERT INTO outbox ({columns}) VALUES ({value}, 'Order', '7', 'Paid', '{{"n": {n}}}')""")
    db.take(DEBEZIUM)
    assert [
        (topic, each.key, each.tag, json.loads(each.body), uuid.UUID(headers_of(each)["id"].decode()))
        for topic, each in db.outbox()
    ] == [("outbox.event.Order", b"7", "Paid", {"n": n}, each) for n, each in enumerate(ids)]


@every_dialect
def test_reserved_words_and_binary_columns_are_read_and_kept(db: Db) -> None:
    binary = "BYTEA" if db.dialect == "postgresql" else "BLOB"
    columns = f'"Select" INTEGER PRIMARY KEY, "to" TEXT, "key" {binary}, "from" {binary}'
    db.do(
        f"CREATE TABLE outbox ({columns.replace(chr(34), '`') if db.dialect == 'mysql' else columns})",
        f"INSERT INTO outbox VALUES (1, 't', {blob(db, 'fe')}, {blob(db, 'ff00')}), (2, NULL, NULL, {blob(db, '80')})",
    )
    db.take(table_of("outbox", "id=select, order=select, topic=to, key=key, body=from"))
    assert [(each.key, each.body) for _topic, each in db.outbox()] == [(b"\xfe", b"\xff\x00")]
    assert [bytes(body) for (body,) in db.ask("SELECT body_bytes FROM tallymq_rejected")] == [b"\x80"]


@pytest.mark.parametrize("db", DIALECTS[2:], indirect=True)
def test_mysql_text_becomes_utf_8_and_a_table_without_transactions_is_rejected(db: Db) -> None:
    db.do("CREATE TABLE outbox (id INT PRIMARY KEY, body TEXT CHARSET latin1)", "INSERT INTO outbox VALUES (1, 'é')")
    db.take(table_of("outbox", topic="t"))
    assert db.bodies() == ["é".encode()]
    db.do("ALTER TABLE outbox ENGINE=MyISAM")
    with pytest.raises(ConfigurationError, match="no transactions"):
        db.read(table_of("outbox", topic="t"))


def test_a_backlog_stays_in_the_source_and_a_move_is_bounded(db: Db, monkeypatch: pytest.MonkeyPatch) -> None:
    for name, value in (("ROWS_MAX", 3), ("WAITING_MAX", 4), ("BYTES_MAX", 100)):
        monkeypatch.setattr(moving, name, value)
    db.do(INSERT + ", ".join([f"('t', 'k', '{'x' * 60}')"] * 2 + ["('t', 'k', 'x')"] * 9))
    sizes = []
    while (batch := db.read()).rows:
        sizes.append(len(batch.rows))
        db.move(batch)
    assert (sizes, batch.is_full, db.count("tallymq_messages")) == ([1, 3], True, 7)


@every_dialect
def test_a_stalled_topic_does_not_hold_up_the_others(db: Db, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(moving, "WAITING_MAX", 1)
    db.do(INSERT + "('paused', 'k', '1')")
    db.take()
    db.do(INSERT + "('paused', 'k', '2'), ('Paused', 'k', 'other')", "UPDATE tallymq_outbox SET created_ms = 1")
    db.take()
    assert db.bodies() == [b"1", b"other"]


@pytest.mark.parametrize(
    ("values", "refusal"),
    [
        ({"topic": b"\xff"}, "ILLEGAL_NAME"),
        ({"message_key": b"k" * 1025}, "KEY_TOO_LONG"),
        ({"tag": b"\xff"}, "ILLEGAL_RECORD"),
        ({"headers": b'{"a": "\\ud800"}'}, "ILLEGAL_RECORD"),
        ({"headers": b'{"a": ' + b"[" * 100_000}, "ILLEGAL_RECORD"),
        ({"headers": b'{"": "b"}'}, "ILLEGAL_HEADER_NAME"),
        ({"deliver_at": b"tomorrow"}, "ILLEGAL_RECORD"),
        ({"deliver_at": b"9" * 400}, "ILLEGAL_RECORD"),
        ({"deliver_at": b"9999-01-01"}, "DELIVERY_TIME_TOO_FAR"),
        ({"body_bytes": b"b"}, "ILLEGAL_RECORD"),
    ],
    ids=lambda value: value if isinstance(value, str) else next(iter(value)),
)
def test_no_value_stops_the_relay(values: dict[str, bytes], refusal: str) -> None:
    (result,) = encode_rows("outbox", [(1, {"topic": b"t", "body": b"secret"} | values)])
    assert isinstance(result, Rejection)
    assert (result.refusal, "secret" in result.reason) == (refusal, False)


def test_times_are_read_in_their_usual_forms() -> None:
    forms = ("1800000000", "1800000000.000", "1800000000000", "2027-01-15 08:00:00", "2027-01-15T09:00:00+01:00")
    assert {time_of(each).timestamp() for each in forms} == {1_800_000_000}
