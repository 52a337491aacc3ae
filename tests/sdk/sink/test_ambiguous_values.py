"""A sink leaves the user's SQL its meaning, and refuses a value that has two."""

from datetime import date

import pytest

from tallymq import Reject
from tests.support.sdk.sink import on, running

pytestmark = pytest.mark.sample(1, rest="long")


@pytest.fixture
def db(sink_databases, product):
    made = sink_databases(product)
    made.do("DROP TABLE IF EXISTS t")
    return made


@on("postgresql")
@pytest.mark.parametrize(("options", "day"), [({}, 1), ({"zone": "Asia/Tokyo", "reading": "database"}, 2)])
def test_a_cast_leaves_defaults_in_the_zone_of_the_server(db, options, day):
    db.do("CREATE TABLE t (c date, made timestamp DEFAULT now())")
    with running(db, "INSERT INTO t VALUES (:c::timestamptz::date)", **options) as sink:
        # The server's zone skips the first time.
        sink.apply('{"c": "2031-03-09 02:30"}', '{"c": "2031-07-01T22:00:00-04:00"}')
    rows = db.ask("SELECT c, abs(extract(epoch FROM made - localtimestamp)) < 1800 FROM t ORDER BY c")
    assert rows == [(date(2031, 3, 9), True), (date(2031, 7, day), True)]


@on("postgresql")
@pytest.mark.parametrize(
    ("value", "reading", "zone", "used_zone"),
    [
        (":c::timestamptz::date", None, None, "America/New_York"),
        (":c::timestamptz::date", None, "UTC", "UTC"),
        (":c::timestamptz::date", "database", None, "America/New_York"),
        (":c", None, None, "America/New_York"),
    ],
)
def test_defaults_keep_the_zone_of_the_server_unless_the_user_names_one(db, value, reading, zone, used_zone):
    db.do("CREATE TABLE t (c date, zone text DEFAULT current_setting('timezone'))")
    with running(db, f"INSERT INTO t VALUES ({value})", reading=reading, zone=zone) as sink:
        sink.apply('{"c": "2031-07-01T12:00Z"}')
    assert db.ask("SELECT zone FROM t") == [(used_zone,)]


@on("postgresql")
def test_a_statement_that_converts_a_time_runs_in_the_zone_that_the_user_names(db):
    db.do("CREATE TABLE t (c text, zone text DEFAULT current_setting('timezone'))")
    with running(db, "INSERT INTO t VALUES (to_char(:c::timestamptz, 'HH24'))", zone="Asia/Tokyo") as sink:
        sink.apply('{"c": "2031-07-01T00:00Z"}', '{"c": "2031-07-01 09:00"}')
    assert db.ask("SELECT c, zone FROM t") == [("09", "Asia/Tokyo")] * 2


@on("postgresql")
@pytest.mark.parametrize(("reading", "utc_hour"), [("portable", 1), ("database", 5)])
@pytest.mark.parametrize(
    "sql",
    [
        "CALL book(:c)",
        "CALL book(c => :c)",
        "MERGE INTO t USING (SELECT :c::timestamptz AS c) s ON false WHEN NOT MATCHED THEN INSERT VALUES (s.c, s.c)",
    ],
)
def test_a_local_time_that_cannot_be_followed_keeps_its_clock(db, sql, reading, utc_hour):
    db.do(
        "CREATE TABLE t (clock timestamp, instant timestamptz)",
        "CREATE OR REPLACE PROCEDURE book(c timestamptz) LANGUAGE sql AS 'INSERT INTO t VALUES (c, c)'",
    )
    with running(db, sql) as sink, pytest.raises(Reject, match="--time-zone"):
        sink.apply('{"c": "2031-07-01 01:00"}')
    with running(db, sql, reading=reading) as sink:
        sink.apply('{"c": "2031-07-01 01:00"}', '{"c": "2031-07-02T12:00Z"}')
    hours = "SELECT extract(hour FROM clock), extract(hour FROM instant AT TIME ZONE 'UTC') FROM t ORDER BY clock"
    assert db.ask(hours) == [(1, utc_hour), (8, 12)]


@on("postgresql")
def test_a_merge_that_only_stores_and_compares_a_time_keeps_the_zone_of_the_server(db):
    db.do("CREATE TABLE t (c timestamptz, zone text DEFAULT current_setting('timezone'))")
    merge = "MERGE INTO t USING (SELECT 1) s ON c = :c WHEN NOT MATCHED THEN INSERT VALUES (:c)"
    with running(db, merge, reading="portable") as sink:
        sink.apply('{"c": "2031-07-01 01:00"}')
    assert db.ask("SELECT zone FROM t WHERE c = '2031-07-01 01:00Z'") == [("America/New_York",)]


@on("postgresql")
@pytest.mark.parametrize(
    "day", ["date(:c::timestamptz)", "date_trunc('day', :c::timestamptz)", ":c::timestamptz::date"]
)
def test_a_condition_keeps_the_day_of_a_local_time(db, day):
    db.do("CREATE TABLE t AS SELECT date '2031-07-01' AS c")
    with running(db, f"DELETE FROM t WHERE c + 0 = {day}") as sink:
        sink.apply('{"c": "2031-07-01 01:00"}')
    assert db.count("t") == 0


@on("mariadb", "mysql")
def test_functions_keep_daylight_saving_time_beside_a_timestamp(db):
    db.do("CREATE TABLE t (c TIMESTAMP NULL, winter DATETIME, summer DATETIME)")
    with running(db, "INSERT INTO t VALUES (:c, FROM_UNIXTIME(1925035200), FROM_UNIXTIME(1940673600))") as sink:
        # The server's zone repeats the first time.
        sink.apply('{"c": "2031-11-02T06:30:00Z"}', '{"c": "2031-07-01T12:00:00Z"}')
    assert db.ask("SELECT HOUR(c), HOUR(winter), HOUR(summer) FROM t ORDER BY c")[0] == (8, 7, 8)


@on("postgresql", "mariadb", "mysql")
@pytest.mark.parametrize(
    ("options", "hour"), [({"reading": "database"}, 20), ({"reading": "portable"}, 16), ({"zone": "UTC"}, 16)]
)
def test_a_local_time_is_refused_until_the_user_chooses(db, options, hour):
    db.do(f"CREATE TABLE t (c {'timestamptz' if db.dialect == 'postgresql' else 'TIMESTAMP NULL'})")
    with running(db) as sink, pytest.raises(Reject, match=r"^field c has no offset.* Pass --time-zone"):
        sink.apply('{"c": "2031-07-01 20:00"}')
    with running(db, **options) as sink:
        sink.apply('{"c": "2031-07-01 20:00"}')
    assert db.ask("SELECT EXTRACT(HOUR FROM c) FROM t") == [(hour,)]


@on("sqlite")
def test_the_default_reading_is_portable_and_logs_nothing(db, caplog):
    db.do("CREATE TABLE t (a JSON, c TEXT)")
    with running(db) as sink:
        sink.apply('{"a": "[7]", "c": true}')
    assert db.ask("SELECT a, c FROM t") == [('"[7]"', "true")]
    assert caplog.messages == []


@on("sqlite")
def test_no_other_reading_is_tried_after_a_refusal(db):
    db.do("CREATE TABLE t (c CHAR(5) CHECK (c = '1'))")
    with running(db) as sink, pytest.raises(Reject, match="CHECK"):
        sink.apply('{"c": true}')


@on("mariadb", "mysql")
def test_an_id_of_zero_is_refused_only_where_it_would_be_replaced(db):
    db.do("CREATE TABLE t (c INT AUTO_INCREMENT PRIMARY KEY)")
    with running(db) as sink, pytest.raises(Reject, match=r"AUTO_INCREMENT.*--reading database"):
        sink.apply('{"c": 0}')
    with running(db, reading="database") as sink:
        sink.apply('{"c": 0}')
    assert db.ask("SELECT c FROM t") == [(1,)]
    with running(db, "UPDATE t SET c = :c") as sink:
        sink.apply('{"c": 0}')
    assert db.ask("SELECT c FROM t") == [(0,)]


@on("sqlite")
@pytest.mark.parametrize(
    ("count", "options", "warnings"),
    [
        (1931040101, {"own_unit": "ms"}, 1),
        (253402300799000, {"unit": "ms"}, 1),
        (1931040101000, {"unit": "ms"}, 0),
        (0, {"unit": "ms"}, 0),
    ],
)
def test_an_implausible_time_whose_unit_is_certain_is_stored_with_one_warning(db, count, options, warnings, caplog):
    db.do("CREATE TABLE t (c DATETIME)")
    with running(db, **options) as sink:
        sink.apply(*[f'{{"c": {count}}}'] * 2)
    assert db.count("t") == 2
    assert caplog.text.count("implausible") == warnings


@on()
@pytest.mark.parametrize("columns", ["", "n,net,gross"])
def test_into_fills_an_identity_and_leaves_out_a_generated_column(db, columns):
    identity = {"postgresql": "GENERATED ALWAYS AS IDENTITY", "mysql": "AUTO_INCREMENT", "sqlite": ""}[db.dialect]
    gross = "gross INT GENERATED ALWAYS AS (net * 2) STORED"
    db.do(f"CREATE TABLE t (n INTEGER {identity} PRIMARY KEY, net INT DEFAULT (1 + 2), {gross})")
    with running(db) as sink:
        sink.apply('{"gross": 0}')
    with running(db, columns=columns) as sink:
        sink.apply('{"n": 7, "net": 5, "gross": 0}')
    assert db.ask("SELECT n, net, gross FROM t ORDER BY n") == [(1, 3, 6), (7, 5, 10)]


@on("sqlite", "mariadb")
def test_the_older_reading_leaves_an_unfit_value_to_the_condition_around_it(db):
    db.do("CREATE TABLE t (c INT)")
    with running(db, "INSERT INTO t VALUES (CASE WHEN :is_count THEN :c END)", reading="database") as sink:
        sink.apply('{"is_count": false, "c": "route 66"}')
    assert db.ask("SELECT c FROM t") == [(None,)]


@on("sqlite", "mariadb", "mysql")
@pytest.mark.parametrize(
    "sql",
    [
        "REPLACE INTO t VALUES (1, CASE WHEN :is_used THEN :c ELSE :other END)",
        "UPDATE t SET c = CASE WHEN n = :is_used THEN :c ELSE COALESCE(c, :other) END",
        "UPDATE {ignore} t SET c = CASE WHEN :is_used THEN :c ELSE :other END",
    ],
)
@pytest.mark.parametrize(("column", "other"), [("INT", "7"), ("DATE", "2031-07-01")])
def test_an_unfit_value_is_refused_only_if_its_condition_uses_it(db, sql, column, other):
    db.do(f"CREATE TABLE t (n INT PRIMARY KEY, c {column})", "INSERT INTO t (n) VALUES (1)")
    with running(db, sql.format(ignore="IGNORE" if db.dialect == "mysql" else "OR IGNORE"), zone="UTC") as sink:
        sink.apply(f'{{"is_used": 0, "c": "route 66", "other": "{other}"}}')
        with pytest.raises(Reject, match=r"^field c "):
            sink.apply(f'{{"is_used": 1, "c": "route 66", "other": "{other}"}}')
    assert db.ask("SELECT CAST(c AS CHAR) FROM t") == [(other,)]
