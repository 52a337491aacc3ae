"""A sink stores a value with its meaning or refuses it, however the statement binds it and whenever a type changes."""

import copy
import re
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from decimal import Decimal
from pathlib import Path

import pytest

from tallymq import Reject
from tallymq._consume.inbox_outage import NotReady
from tallymq.databases.schema import table_names
from tests.support.sdk.adapters import postgres_bank
from tests.support.sdk.relay import Db
from tests.support.sdk.sink import on, read, running
from tests.support.servers import Postgres
from tests.support.waiting import wait_for

NOON = '"2031-07-01T14:00:00+02:00"'


@pytest.fixture
def db(sink_databases, product):
    made = sink_databases(product)
    made.do("DROP TABLE IF EXISTS t")
    return made


def cases(product):
    """Return the values of values.txt with their results, by their type and options."""
    found, products = {}, []
    for line in Path(__file__).with_name("values.txt").read_text("utf-8").splitlines():
        if line.startswith("["):
            products = line.strip("[]").split()
        elif line and product in products:
            column, value, result = (each.strip() for each in line.split("|"))
            found.setdefault(column, []).append((value, result))
    return found


def shown(db, column_type=""):
    """Return the column c of each row as text."""
    if db.dialect == "postgresql":
        text = "encode(c, 'hex')" if column_type == "bytea" else "c::text"
    elif re.match("blob|binary|bit", column_type):
        text = "lower(hex(c))"
    elif db.dialect == "sqlite":
        # The number of digits in SQLite's text for a float depends on its version.
        return [each if each is None else str(each) for (each,) in read(db, "SELECT c FROM t ORDER BY n")]
    else:
        text = "CAST(c AS CHAR)"
    return [each for (each,) in read(db, f"SELECT {text} FROM t ORDER BY n")]


def upsert(db, value):
    conflict = (
        "DUPLICATE KEY UPDATE c = VALUES(c)" if db.dialect == "mysql" else "CONFLICT (n) DO UPDATE SET c = excluded.c"
    )
    return f"INSERT INTO t (n, c) VALUES (:n, {value}) ON {conflict}"


def outcome(db, sink, column_type, value):
    try:
        sink.apply(f'{{"n": 1, "c": {value}}}')
    except Reject as error:
        return f"!{error}"
    (stored,) = shown(db, column_type)
    db.do("DELETE FROM t")
    return stored


@pytest.mark.long
@on()
@pytest.mark.parametrize(
    "way", ["into", pytest.param("upsert", marks=pytest.mark.soak), pytest.param("update", marks=pytest.mark.soak)]
)
def test_a_value_keeps_its_meaning_or_is_refused_by_name(db, product, way):
    statements = {
        "into": [],
        "upsert": [upsert(db, ":c")],
        "update": ["INSERT INTO t (n) VALUES (:n)", "UPDATE t SET c = COALESCE(:c?, c) WHERE n = :n"],
    }[way]
    wrong = []
    for column, values in cases(product).items():
        column_type, _, options = column.partition(" with ")
        db.do("DROP TABLE IF EXISTS t", f"CREATE TABLE t (n BIGINT PRIMARY KEY, c {column_type})")
        with running(db, *statements, **dict(each.split("=") for each in options.split())) as sink:
            for value, expected in values:
                found = outcome(db, sink, column_type, value)
                is_named = re.match(r"!(statement failed: )?field c .*\(type ", found or "") and expected[1:] in found
                if not (is_named if expected.startswith("!") else found == expected):
                    wrong.append(f"{column} | {value} | {expected}, but {found}")
    assert not wrong, "\n".join(wrong)


@on("postgresql", "mariadb", "mysql")
@pytest.mark.parametrize("has_zone", [False, True])
def test_a_time_is_followed_through_expressions_and_comparisons(db, caplog, has_zone):
    types = ("DATETIME", "TIMESTAMP NULL") if db.dialect == "mysql" else ("timestamp", "timestamptz")
    db.do(f"CREATE TABLE t (n INT PRIMARY KEY, c {types[has_zone]})")
    cast = "CAST(:c AS DATETIME) + INTERVAL 0 DAY" if db.dialect == "mysql" else ":c::timestamptz + interval '0'"
    for value in (":c", "COALESCE(:c?, NOW())", "CASE WHEN :n > 0 THEN :c ELSE NOW() END", cast):
        with running(db, upsert(db, value), reading="portable") as sink:
            # The statement's own cast to an instant ends in the server's zone.
            hour = "08" if "::" in value and not has_zone else "12"
            assert outcome(db, sink, "", NOON)[:19] == f"2031-07-01 {hour}:00:00", value
            assert outcome(db, sink, "", '"2031-03-09 02:30:00"')[:19] == "2031-03-09 02:30:00", value
    with running(db, reading="portable") as sink:
        sink.apply('{"n": 1, "c": "2031-07-01 11:59:59"}', '{"n": 2, "c": "2031-07-01 12:00:01"}')
    with running(db, "DELETE FROM t WHERE t.c < :c") as sink:
        sink.apply(f'{{"c": {NOON}}}')
    assert db.ask("SELECT n FROM t") == [(2,)]
    assert "do not show the type" not in caplog.text


@pytest.mark.soak
@pytest.mark.needs_postgres
@pytest.mark.parametrize(("locale", "amount"), [("de_DE", "1219.99"), ("is_IS", "1219.00")])
def test_money_does_not_depend_on_the_locale(locale, amount, monkeypatch):
    """Both locales group digits with a period, and the second has no fractions."""
    server = Postgres()
    monkeypatch.setenv("LOCPATH", str(server.folder))
    with server:
        server.run(["localedef", "-i", locale, "-f", "ISO-8859-1", str(server.folder / locale)])
        bank = postgres_bank(server)
        bank.prepare()
        db = Db(bank)
        db.do(f"ALTER DATABASE postgres SET lc_monetary = '{locale}'", "CREATE TABLE t (n int, c money)")
        with running(db, "INSERT INTO t VALUES (1, :c)", "UPDATE t SET c = c + :text") as sink:
            sink.apply(f'{{"c": {amount}, "text": "{amount}"}}')
        assert db.ask("SELECT c::numeric / 2 FROM t") == [(Decimal(amount),)]


@on("mariadb", "mysql")
def test_mysql_rounds_only_where_the_statement_says_so(db):
    db.do("CREATE TABLE t (n INT PRIMARY KEY, c BIGINT)", "INSERT INTO t VALUES (1, 0)")
    for value in ("c + :c", ":c - t.c", "COALESCE(c, 0) + ABS(:c)", "GREATEST(c, :c)", "IF(n > 0, :c, 0)"):
        with running(db, f"UPDATE t SET c = {value}") as sink, pytest.raises(Reject, match="not a whole number"):
            sink.apply('{"c": 0.25}')
    with running(db, "UPDATE t SET c = :c * 100", "UPDATE t SET c = c + ROUND(:c) WHERE c > :c") as sink:
        sink.apply('{"c": 1.75}')
    assert shown(db) == ["177"]
    with running(db, "UPDATE IGNORE t SET c = :c") as sink, pytest.raises(Reject, match="field c is refused"):
        sink.apply('{"c": 1e30}')
    with running(db, "UPDATE t SET c = NULLIF(:c, 'none')") as sink:
        sink.apply('{"c": "none"}')
    assert shown(db) == [None]


@on("sqlite", "mariadb", "mysql")
def test_a_parameter_of_unknown_type_is_reported(db, caplog):
    db.do("CREATE TABLE t (n INT PRIMARY KEY, c DATE)")
    with running(db, "UPDATE t SET c = (SELECT :day) WHERE n = :n + 1 AND :paid IS TRUE"):
        assert "the type of :day. " in caplog.text


@on()
def test_the_body_and_the_time_of_a_message_keep_their_meaning(db):
    binary, instant = ("bytea", "timestamptz") if db.dialect == "postgresql" else ("BLOB", "TIMESTAMP(3)")
    db.do(f"CREATE TABLE t (n INT, c JSON, raw {binary}, seen {instant})")
    with running(db, columns="c=@body,raw=@body,seen=@time") as sink:
        sink.apply(body := r'["\\"]')
    ((raw, seen),) = read(db, "SELECT raw, seen FROM t")
    assert (shown(db), raw in (body, body.encode()), str(seen)[:19]) == ([body], True, "2031-07-01 12:00:00")


@on("mysql")
def test_a_body_with_more_digits_than_json_keeps_is_refused(db):
    db.do("CREATE TABLE t (n INT, c JSON)")
    with running(db, columns="c=@body") as sink:
        assert outcome(db, sink, "", "12.5") == '{"c": 12.5, "n": 1}'
        assert outcome(db, sink, "", "123456789012345678901.5").startswith("!field @body has a number with more digits")


@on("mariadb", "mysql")
def test_the_defaults_of_a_table_keep_the_zone_of_the_server(db):
    db.do("CREATE TABLE t (n INT, c TIMESTAMP NULL, made DATETIME DEFAULT CURRENT_TIMESTAMP)")
    with running(db) as sink:
        sink.apply(f'{{"c": {NOON}}}')
    assert db.ask("SELECT ABS(TIMESTAMPDIFF(MINUTE, made, NOW())) < 30 FROM t") == [(1,)]


@on("mariadb")
def test_a_string_of_json_needs_a_reading_if_a_view_hides_the_type(db):
    db.do("CREATE TABLE t (n INT, c JSON)", "CREATE OR REPLACE VIEW v AS SELECT * FROM t")
    with running(db, table="v", columns="n,c") as sink:
        assert outcome(db, sink, "", "true") == "true"
        assert "hide whether the type is JSON. With --reading database" in outcome(db, sink, "", '"7"')
    with running(db, table="v", columns="n,c", reading="database") as sink:
        assert outcome(db, sink, "", '"7"') == "7"


def alteration(db, column_type):
    return f"ALTER TABLE t {'MODIFY c' if db.dialect == 'mysql' else 'ALTER c TYPE'} {column_type}"


@on()
@pytest.mark.parametrize("sql", [(), ("INSERT INTO t VALUES (:n, :c)",)])
def test_the_next_batch_has_the_new_type(db, sql):
    db.do("CREATE TABLE t (n INT, c DATE)")
    with running(db, *sql, zone="UTC") as sink:
        # Enough for psycopg to prepare the statement.
        for n in range(7):
            sink.apply(*[f'{{"n": {n}, "c": {NOON}}}'] * 2)
        if db.dialect == "sqlite":
            db.do("ALTER TABLE t DROP c", "ALTER TABLE t ADD c DATETIME")
        else:
            db.do(alteration(db, "DATETIME" if db.dialect == "mysql" else "timestamp"))
        sink.apply(f'{{"n": 7, "c": {NOON}}}')
    assert shown(db)[-1] == "2031-07-01 12:00:00"


@on("postgresql")
@pytest.mark.parametrize("sql", [(), ("INSERT INTO t VALUES (:n, :c)",)])
def test_a_domain_that_was_replaced_refuses_nothing(db, sql):
    db.do(
        "DROP DOMAIN IF EXISTS digit",
        "CREATE DOMAIN digit AS int CHECK (VALUE < 10)",
        "CREATE TABLE t (n int, c digit)",
    )
    with running(db, *sql) as sink:
        sink.apply('{"n": 1, "c": 1}', '{"n": 2, "c": 2}')
        db.do(alteration(db, "int"))
        sink.apply('{"n": 3, "c": 30}')
    assert shown(db) == ["1", "2", "30"]


@on("postgresql", "mariadb", "mysql")
def test_the_right_to_insert_some_columns_is_enough(db):
    is_mysql = db.dialect == "mysql"
    user = "clerk@'127.0.0.1'" if is_mysql else "clerk"
    db.do(f"CREATE TABLE t (n INT, c {'DATETIME' if is_mysql else 'timestamp'}, doc JSON)", f"CREATE USER {user}")
    db.do(f"GRANT INSERT (c, doc) ON t TO {user}", *(f"GRANT ALL ON {name} TO {user}" for name in table_names()))
    clerk = copy.copy(db)
    clerk.url = re.sub(r"//\w+@", "//clerk@", db.url)
    with running(clerk, columns="c,doc") as sink:
        sink.apply(f'{{"c": {NOON}, "doc": true}}')
    assert shown(db) == ["2031-07-01 12:00:00"]


@on("postgresql", "mariadb", "mysql")
def test_a_batch_that_waits_for_an_alteration_has_the_new_type(db):
    db.do("CREATE TABLE t (n INT, c DATE)")
    waiting = (
        "information_schema.processlist WHERE state LIKE '%metadata lock'"
        if db.dialect == "mysql"
        else "pg_locks WHERE NOT granted"
    )

    is_put_off, is_altered = threading.Event(), threading.Event()

    def apply():
        with running(db) as sink:
            sink.apply(f'{{"n": 1, "c": {NOON}}}')
            holder.cursor().execute("LOCK TABLES t WRITE" if db.dialect == "mysql" else "LOCK TABLE t")
            try:
                sink.apply(f'{{"n": 2, "c": {NOON}}}')
            except NotReady:
                is_put_off.set()
                assert is_altered.wait(120)
                sink.apply(f'{{"n": 2, "c": {NOON}}}')

    with ThreadPoolExecutor() as pool, closing(db.connect()) as holder:
        applied = pool.submit(apply)
        wait_for("the batch to wait", lambda: applied.done() or is_put_off.is_set() or db.count(waiting))
        holder.cursor().execute(alteration(db, "DATETIME" if db.dialect == "mysql" else "timestamp"))
        holder.commit()
        if db.dialect == "mysql":
            holder.cursor().execute("UNLOCK TABLES")
        is_altered.set()
    applied.result()
    assert shown(db) == ["2031-07-01 00:00:00", "2031-07-01 12:00:00"]
