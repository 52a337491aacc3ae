"""A sink on each database: what it stores and rejects, and the command as a user runs, scrapes and kills it."""

import contextlib
import json
import os
import re
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from decimal import Decimal
from pathlib import Path

import pytest

from tallymq import Reject, Tally
from tallymq._consume.inbox_outage import NotReady
from tallymq._inbox.inbox import Inbox, ReadOnlyConnection
from tallymq._relay.database import Database
from tallymq._sink.drivers import driver_of
from tallymq._sink.fields import document_of
from tallymq._sink.handler import NotApplied, Sink, logged_cause
from tallymq._sink.metrics import METRICS
from tallymq._sink.running import warn_of_another_database
from tallymq._sink.targets import Statements, Table
from tallymq.cli.exits import Exit
from tests.support.ports import free_port
from tests.support.sdk.adapters import delivered
from tests.support.sdk.relay import DIALECTS, every_dialect, scrape
from tests.support.sdk.sink import CREDIT
from tests.support.waiting import wait_for

CHILDREN = (
    "CREATE TABLE item (n INT PRIMARY KEY, parent INT, CONSTRAINT has_parent FOREIGN KEY (parent) REFERENCES item (n))"
)
LARGE = "12345678901234567890.01"


def sink_of(db, *sql, columns="", **options):
    """Return a function that applies bodies in one transaction of the inbox."""
    driver = driver_of(db.url)
    sink = Sink(driver, Statements(driver, sql) if sql else Table(driver, "item", columns), "g", **options)
    assert sink.problem() == ""

    def apply(*bodies):
        texts = [each if isinstance(each, str) else json.dumps(each) for each in bodies]
        messages = [replace(delivered(1, 0), id=os.urandom(16).hex(), body=each.encode()) for each in texts]
        with contextlib.closing(Inbox(driver.source, "g", "t")) as inbox:
            assert inbox.handle(messages, lambda connection: sink.apply(messages, connection))

    return apply


def balances(db):
    return [each for (each,) in db.ask("SELECT balance FROM wallet ORDER BY id")]


@every_dialect
def test_into_stores_text_and_decimals_unchanged_and_drops_no_field(shop):
    apply, text = sink_of(shop), "'); DELETE FROM item; -- \\' %s ? :n é"
    apply({"n": 1, "Note": text, "paid": True}, f'{{"n": 2, "price": {LARGE}}}', {"n": 3, "note": {"a": [1]}})
    rows = [(note, price and str(price), paid) for _, note, price, paid in shop.ask("SELECT * FROM item ORDER BY n")]
    assert rows == [(text, None, True), ("none", LARGE, None), ('{"a":[1]}', None, None)]
    for body, reason in [
        ({"n": 4, "more": 1}, "no column 'more'"),
        ({"n": 1}, "failed"),
        ({"n": "x"}, "failed|number"),
    ]:
        with pytest.raises(Reject, match=reason):
            apply(body)
    shop.do("ALTER TABLE item ADD more INTEGER")
    apply({"n": 4, "more": 1})
    sink_of(shop, columns="n=a.b, note, price?", expected_rows=1)({"a": {"b": 5}, "note": text, "ignored": 1})
    assert list(shop.ask("SELECT note, more FROM item WHERE n > 3 ORDER BY n")) == [("none", 1), (text, None)]


@every_dialect
def test_a_statement_and_a_body_may_begin_with_a_byte_order_mark(shop):
    sink_of(shop, "\ufeffINSERT INTO item (n, note)\r\nVALUES (:n, :@body);\r")('\ufeff{"n": 1}')
    assert list(shop.ask("SELECT n, note FROM item")) == [(1, '{"n": 1}')]


def test_a_body_in_another_encoding_is_rejected_as_such():
    with pytest.raises(Reject, match="is not UTF-8: line 1 has a zero byte, as UTF-16 has"):
        document_of(replace(delivered(1, 0), body='{"n": 1}'.encode("utf-16")))


@every_dialect
def test_sums_are_exact_and_a_refused_message_changes_nothing(shop):
    apply = sink_of(shop, CREDIT + " AND id LIKE '%' -- the end", expected_rows=1)
    large = str(2**62 + 1) if shop.dialect == "sqlite" else LARGE
    apply(f'{{"to": "a", "amount": {large}}}', {"to": "b", "amount": large}, {"to": "b", "amount": 0})
    for body, reason in [
        ({"to": "a"}, "missing field amount"),
        ({"to": "c", "amount": 1}, "wrong row count: 0, expected 1"),
        ({"to": "a", "amount": -1e25}, "statement failed"),
        ({"to": "a", "amount": "abc"}, "num"),
        ({"to": 0, "amount": 1}, "row count|failed"),
        ({"to": "a\0x", "amount": 1}, "row count|failed"),
    ]:
        with pytest.raises(Reject, match=reason):
            apply({"to": "b", "amount": 1}, body, {"to": "b", "amount": 1})
    with pytest.raises(NotApplied):
        sink_of(shop, CREDIT, expected_rows=1, retries=True)({"to": "c", "amount": 1})
    assert (balances(shop), shop.count("tallymq_inbox")) == ([Decimal(large)] * 2, 3)
    shop.do("DROP TABLE wallet")
    with pytest.raises(NotReady, match="wallet"):
        apply({"to": "a", "amount": 1})


@every_dialect
def test_the_statements_of_one_message_run_before_those_of_the_next(shop):
    conflict = "DUPLICATE KEY UPDATE" if shop.dialect == "mysql" else "CONFLICT (id) DO UPDATE SET"
    upsert = f"INSERT INTO wallet VALUES ('c', :n) ON {conflict} balance = wallet.balance + :n"
    note = "INSERT INTO item (n) SELECT balance FROM wallet WHERE id = 'c'"
    sink_of(shop, upsert, note, expected_rows=1)({"n": 1}, {"n": 2})
    assert sorted(shop.ask("SELECT n FROM item")) == [(1,), (3,)]


@every_dialect
def test_a_value_of_another_type_matches_no_other_row(shop):
    shop.do("INSERT INTO item (n, note) VALUES (0, '007'), (7, '07')")
    for sql, values in [
        ("DELETE FROM wallet WHERE id = :id", [0, False, 0.0]),
        ("DELETE FROM item WHERE n = :id", ["abc", "7abc", {}]),
        ("UPDATE item SET paid = TRUE WHERE n = :id", ["abc", "7abc"]),
        ("UPDATE IGNORE item SET paid = TRUE WHERE n = :id", ["abc"] * (shop.dialect == "mysql")),
        ("UPDATE item SET paid = TRUE WHERE note = :id", [7]),
    ]:
        for value in values:
            with contextlib.suppress(Reject):
                sink_of(shop, sql)({"id": value})
    assert (shop.count("wallet"), shop.count("item WHERE paid IS NULL")) == (2, 2)
    sink_of(shop, "DELETE FROM item WHERE n = :id", expected_rows=1)({"id": 0}, {"id": "7"})
    assert shop.count("item") == 0


@every_dialect
def test_an_amount_in_quotes_is_a_number_in_a_function_and_in_a_condition(shop):
    large = str(2**62 + 1) if shop.dialect == "sqlite" else LARGE
    apply = sink_of(shop, "UPDATE wallet SET balance = balance + COALESCE(:amount?, 0.0) WHERE :amount > 0.0")
    apply({"amount": large}, {"amount": "-5"})
    assert balances(shop) == [Decimal(large)] * 2


@every_dialect
def test_only_a_number_reaches_a_balance(shop):
    upsert = "INSERT INTO wallet VALUES (:to, :amount) ON " + (
        "DUPLICATE KEY UPDATE balance = balance + VALUES(balance)"
        if shop.dialect == "mysql"
        else "CONFLICT (id) DO UPDATE SET balance = wallet.balance + excluded.balance"
    )
    for sql in ("UPDATE wallet SET balance = :amount WHERE id = :to", upsert):
        apply = sink_of(shop, sql)
        apply({"to": "a", "amount": "2.5"})
        for amount in (None, "NaN", "1,000", True, "abc"):
            with pytest.raises(Reject):
                apply({"to": "a", "amount": amount})
    sink_of(shop, upsert.replace(":amount", "COALESCE(:amount?, 0)"))({"to": "a"})
    assert balances(shop) == [5, 0]
    driver = driver_of(shop.url)
    assert "may be NULL" in Sink(driver, Statements(driver, [upsert.replace(":amount", ":amount?")]), "g").problem()


@every_dialect
def test_a_decimal_fits_an_integer_column_and_keeps_its_digits_as_text(shop):
    sink_of(shop)('{"n": 1.0, "note": 0.10, "price": null}')
    sink_of(shop, "INSERT INTO item (note, n) VALUES (:note, :n)")('{"n": "2.00", "note": 0.20}')
    sink_of(shop, "UPDATE item SET n = n + :n WHERE note = :note")('{"n": 5.0, "note": 0.20}')
    assert sorted(shop.ask("SELECT n, note FROM item")) == [(1, "0.10"), (7, "0.20")]


@pytest.mark.long
def test_a_sink_warns_if_its_group_finished_messages_only_elsewhere(shop, start, cluster, topic, tmp_path, caplog):
    with Tally(cluster.url) as tally:
        tally.publish(topic, {"n": 1})
        start(topic, "--into", "item")
        wait_for("the message", lambda: shop.count("item") and not tally.admin.describe_group(topic).lag)
        warn_of_another_database(tally, Database(shop.url), topic, topic)
        shop.do(
            "INSERT INTO tallymq_pruned SELECT consumer_group, topic, queue, 1, 1 FROM tallymq_inbox",
            "DELETE FROM tallymq_inbox",
        )
        warn_of_another_database(tally, Database(shop.url), topic, topic)
    log = caplog.text + (tmp_path / "log").read_text()
    assert "its own --group" not in log
    shop.do("DELETE FROM tallymq_pruned")
    start(topic, "--into", "item")
    wait_for("the warning", lambda: "its own --group" in (tmp_path / "log").read_text())


@pytest.mark.long
def test_the_command_converts_times_by_its_options(shop, start, cluster, topic, tmp_path):
    shop.do("ALTER TABLE item ADD seen DATETIME")
    sql = "INSERT INTO item (seen, note) VALUES (:seen, upper(:note))"
    with Tally(cluster.url) as tally:
        for seen in (1_000, "private"):
            tally.publish(topic, {"seen": seen, "note": ""})
        start(topic, "--sql", sql, "--time-zone", "Asia/Tokyo", "--time-unit", "ms")
        wait_for("both outcomes", lambda: shop.count("item") and tally.admin.describe_group(topic).dead_letters)
        (dead,) = tally.admin.list_dead_letters(topic, topic)
    assert shop.ask("SELECT seen FROM item") == [("1970-01-01 09:00:01",)]
    assert dead.reason == "field seen is not a date or a time in ISO 8601 (type DATETIME)"
    log = (tmp_path / "log").read_text()
    assert (log.count("the type of :note."), "private" in log) == (1, False)


@pytest.mark.long
@pytest.mark.parametrize(("reading", "flag"), [("database", "1"), ("portable", "true")])
@pytest.mark.sample(1)
def test_the_command_converts_each_field_by_its_own_option(shop, start, cluster, topic, reading, flag):
    shop.do("CREATE TABLE sale (paid DATETIME, changed DATETIME, token BLOB, flag TEXT)")
    with Tally(cluster.url) as tally:
        tally.publish(topic, {"Paid": 1931040101000, "changed": 1931040101000000, "token": "AP8=", "flag": True})
    start(topic, "--into=sale", "--time-unit=paid=ms", "--time-unit=us", "--base64=token", f"--reading={reading}")
    wait_for("the row", lambda: shop.count("sale"))
    assert shop.ask("SELECT * FROM sale") == [("2031-03-12 00:01:41", "2031-03-12 00:01:41", b"\x00\xff", flag)]


@every_dialect
def test_a_refusal_names_its_cause_and_the_log_gets_no_value(shop):
    shop.do("DROP TABLE item", CHILDREN)
    with pytest.raises(Reject, match="use --retry"):
        sink_of(shop)({"n": 1, "parent": 7654})
    apply = sink_of(shop, retries=True)
    apply({"n": 7654})
    for body, cause in [({"n": 1, "parent": 76543}, "foreign key"), ({"n": 7654}, "duplicate|unique")]:
        with pytest.raises(NotApplied) as raised:
            apply(body)
        assert re.search(cause, logged_cause(raised.value), re.IGNORECASE)
        assert "7654" not in logged_cause(raised.value)


@pytest.mark.needs_postgres
@pytest.mark.parametrize("db", ["postgresql"], indirect=True)
@pytest.mark.parametrize("timing", ["IMMEDIATE", "DEFERRED"])
def test_a_row_without_its_parent_holds_up_only_its_key(shop, start, cluster, timing, tmp_path):
    shop.do("DROP TABLE item", CHILDREN, f"ALTER TABLE item ALTER CONSTRAINT has_parent INITIALLY {timing}")
    cluster.create_topic(topic := f"orphan-{timing.lower()}", order="key")
    with Tally(cluster.url) as tally:
        for n in range(300):
            tally.publish(topic, {"n": n, "parent": -1 if n == 150 else None}, key=str(n % 100))
    start(topic, "--into", "item", "--retry")
    wait_for("the other rows", lambda: shop.count("item") >= 298)
    assert shop.count("item WHERE n IN (150, 250)") == 0
    assert shop.count("(SELECT DISTINCT xmin::text FROM item) AS commits") < 40
    wait_for("the cause", lambda: 'constraint "has_parent"' in (tmp_path / "log").read_text())
    shop.do("INSERT INTO item VALUES (-1)")
    wait_for("the retry", lambda: shop.count("item") == 301)
    assert "pipeline aborted" not in (tmp_path / "log").read_text()


def test_sqlite_enforces_foreign_keys(shop):
    shop.do("ALTER TABLE item ADD owner REFERENCES wallet ON DELETE CASCADE")
    with pytest.raises(Reject, match="FOREIGN KEY"):
        sink_of(shop)({"owner": "c"})
    sink_of(shop)({"owner": "a"})
    sink_of(shop, "DELETE FROM wallet WHERE id = :id")({"id": "a"})
    assert shop.count("item") == 0


@pytest.mark.soak
@every_dialect
def test_batches_that_lock_rows_in_opposite_orders_all_commit(shop):
    def credit(order):
        apply = sink_of(shop, CREDIT)
        for _ in range(10):
            apply(*({"to": to, "amount": 1} for to in order for _ in range(100)))

    with ThreadPoolExecutor() as pool:
        list(pool.map(credit, ["ab", "ba"]))
    assert balances(shop) == [2000, 2000]


@every_dialect
def test_a_wrong_argument_is_named_before_the_group_is_joined(shop, bare_cli):
    cases = [
        ((), "either --sql or --into"),
        (("--sql", "UPDATE wallet SET typo = :a"), "typo"),
        (("--sql", CREDIT), "--expect-rows any"),
        (("--sql", CREDIT, "--expect-rows", "-1"), "a number of rows, or any"),
        (("--into", "typo"), "typo"),
        (("--into", "item", "--time-zone", "../Mars"), "not the name of a zone"),
        (("--into", "item", "--time-unit", "n=days"), "'days' is not one of"),
        (("--into", "wallet", "--time-unit", "typo=ms"), "no field 'typo'"),
        (("--sql", CREDIT, "--base64", "typo"), "The sink uses amount, to."),
        (("--sql", CREDIT, "--base64", ""), "no field ''"),
        (("--sql", CREDIT, "--time-unit", "=ms"), "'=ms' is not one of"),
        (("--into", "item; DROP TABLE item"), "not a table name"),
        (("--into", "item", "--columns", "typo"), "no column 'typo'"),
    ]
    if shop.dialect == "mysql":
        shop.do("ALTER TABLE item ENGINE = MyISAM")
        cases.append((("--into", "item"), "cannot roll back"))
    for arguments, error in cases:
        ran = bare_cli("--server", f"127.0.0.1:{free_port()}", "sink", "t", shop.url, "--group", "g", *arguments)
        assert (ran.code, error in ran.err) == (Exit.USAGE, True), ran.err
        assert "never started" not in ran.err


@pytest.mark.parametrize("db", DIALECTS[2:], indirect=True)
def test_a_server_that_turns_read_only_during_a_batch_fails_no_attempt(shop):
    def demote_and_apply(connection):
        shop.do("SET GLOBAL read_only = ON")
        sink.apply(messages, connection)

    # read_only does not stop an administrator.
    shop.do("CREATE USER IF NOT EXISTS clerk@localhost", "GRANT ALL ON bank.* TO clerk@localhost")
    driver = driver_of(shop.url.replace("root@", "clerk@"))
    sink = Sink(driver, Table(driver, "item", ""), "g")
    messages = [replace(delivered(1, 0), body=b'{"n": 1}')]
    try:
        with contextlib.closing(Inbox(driver.source, "g", "t")) as inbox, pytest.raises(ReadOnlyConnection):
            inbox.handle(messages, demote_and_apply)
    finally:
        shop.do("SET GLOBAL read_only = OFF")


@pytest.mark.long
@pytest.mark.sample(1)
@every_dialect
def test_each_message_is_applied_once_and_in_key_order_while_sinks_are_killed(shop, start, cluster):
    cluster.create_topic(topic := f"killed-{shop.dialect}", order="key")
    # A repeat or a gap matches no row, and so becomes a dead letter.
    sql = "UPDATE wallet SET balance = balance + 1 WHERE id = :@key AND balance = :n"
    arguments = (topic, "--sql", sql, "--expect-rows", "1", "--batch", "3", "--lease", "1s")
    with Tally(cluster.url) as tally:
        for first in (0, 30):
            for n in range(2 * first, 2 * first + 60):
                tally.publish(topic, {"n": n // 2}, key="ab"[n % 2])
            before, sinks = balances(shop), [start(*arguments) for _ in range(2)]
            wait_for("a sink at work", lambda before=before: balances(shop) != before, pause_s=0.005)
            for each in sinks:
                each.kill()
        # All that was applied comes again, as if the kills had lost every acknowledgement.
        tally.admin.reset_group(topic, topic, to="earliest")
        start(*arguments)
        wait_for("the end of the backlog", lambda: not tally.admin.describe_group(topic).lag)
        assert (balances(shop), tally.admin.describe_group(topic).dead_letters) == ([60, 60], 0)


@pytest.mark.long
def test_bad_messages_become_dead_letters_and_good_ones_wait_for_a_missing_table(shop, start, cluster, topic, tmp_path):
    def wait_for_metrics(*values):
        wait_for(f"the metrics {values}", lambda: scrape(port) == dict(zip(METRICS, values, strict=True)))

    port = free_port()
    with Tally(cluster.url) as tally:
        for body in ({"to": "a", "amount": 1}, {"to": "a"}, {"to": "c", "amount": 7}, {"to": "b", "amount": 2}):
            tally.publish(topic, body)
        sink = start(topic, "--sql", CREDIT, "--expect-rows", "1", "--listen-http", f"127.0.0.1:{port}")
        wait_for_metrics(1, 2, 0, 0, 2)
        wait_for("the dead letters", lambda: tally.admin.describe_group(topic).dead_letters == 2)
        reasons = {each.reason for each in tally.admin.list_dead_letters(topic, topic)}
        assert reasons == {"missing field amount", "wrong row count: 0, expected 1"}
        # A reason may quote the message, so the log has only the kind of error.
        assert (tmp_path / "log").read_text().count(f"dead letter of group {topic} after attempt 1: Reject\n") == 2
        shop.do("INSERT INTO wallet VALUES ('c', 0)", "ALTER TABLE wallet RENAME TO away")
        tally.admin.redrive_dead_letters(topic, topic, reason="row count")
        wait_for("the message to wait", lambda: "wait: NotReady" in (tmp_path / "log").read_text())
        wait_for_metrics(0, 2, 0, 0, 2)
        shop.do("ALTER TABLE away RENAME TO wallet")
        wait_for("the message", lambda: balances(shop) == [1, 2, 7])
        wait_for("the health check", lambda: scrape(port)["tallymq_sink_up"])
    sink.terminate()
    assert sink.wait(60) == 0


@pytest.mark.soak
@pytest.mark.needs_postgres
@pytest.mark.parametrize("db", ["postgresql"], indirect=True)
def test_the_log_has_no_values_that_the_database_quotes(shop, start, cluster, topic, tmp_path):
    shop.do("ALTER TABLE item ADD UNIQUE (note) INITIALLY DEFERRED", "INSERT INTO item VALUES (1, 'private')")
    with Tally(cluster.url) as tally:
        ids = [tally.publish(topic, body).id for body in ({"n": "private"}, {"n": 2, "note": "private"})]
    start(topic, "--into", "item", "--retry")
    wait_for("both failures", lambda: all(each in (tmp_path / "log").read_text() for each in ids))
    assert "private" not in (tmp_path / "log").read_text()


def test_the_guide_lists_the_metrics():
    guide = (Path(__file__).resolve().parents[3] / "docs/guides/sink.md").read_text("utf-8")
    assert all(f"| `{name}` | {kind} |" in guide for name, (kind, _) in METRICS.items())
