"""A sink leaves the user's SQL its meaning, and logs where a value has two."""

from datetime import date

import pytest

from tallymq import Reject
from tests.sdk.sink.databases import databases, on, running  # noqa: F401 - a fixture


@pytest.fixture
def db(databases, product):  # noqa: F811
    made = databases(product)
    made.do("DROP TABLE IF EXISTS t")
    return made


@on("postgresql")
@pytest.mark.parametrize(("zone", "day"), [(None, 1), ("Asia/Tokyo", 2)])
def test_a_cast_leaves_defaults_in_the_zone_of_the_server(db, zone, day):
    db.do("CREATE TABLE t (c date, made timestamp DEFAULT now())")
    with running(db, "INSERT INTO t VALUES (:c::timestamptz::date)", zone=zone) as sink:
        # The server's zone skips the first time.
        sink.apply('{"c": "2031-03-09 02:30"}', '{"c": "2031-07-01T22:00:00-04:00"}')
        (risk,) = sink.sink.review()
    assert f"PGTZ={zone or 'UTC'}" in risk
    rows = db.ask("SELECT c, abs(extract(epoch FROM made - localtimestamp)) < 1800 FROM t ORDER BY c")
    assert rows == [(date(2031, 3, 9), True), (date(2031, 7, day), True)]


@on("postgresql")
def test_the_advised_variable_sets_the_zone_of_the_statements(db, monkeypatch):
    monkeypatch.setenv("PGTZ", "Asia/Tokyo")
    db.do("CREATE TABLE t (c text)")
    with running(db, "INSERT INTO t VALUES (to_char(:c::timestamptz, 'HH24'))", zone="Asia/Tokyo") as sink:
        sink.apply('{"c": "2031-07-01T00:00Z"}')
        assert sink.sink.review() == []
    assert db.ask("SELECT c FROM t") == [("09",)]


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
    ("options", "hour"), [({}, 16), ({"reading": "0.3"}, 20), ({"reading": "0.4"}, 16), ({"zone": "UTC"}, 16)]
)
def test_a_local_time_is_reported_until_the_user_chooses(db, options, hour, caplog):
    db.do(f"CREATE TABLE t (c {'timestamptz' if db.dialect == 'postgresql' else 'TIMESTAMP NULL'})")
    with running(db, **options) as sink:
        risks = [each for each in sink.sink.review() if "t.c" in each]
        sink.apply('{"c": "2031-07-01 20:00"}')
    assert db.ask("SELECT EXTRACT(HOUR FROM c) FROM t") == [(hour,)]
    lines = risks + caplog.messages
    assert len(lines) == (0 if options else 2)
    assert all(part in line for line in lines for part in ("t.c", "in UTC", "server's zone", "--reading 0.3"))


@on("sqlite")
def test_each_column_is_reported_once_and_without_its_value(db, caplog):
    db.do("CREATE TABLE t (a JSON, b JSON, c TEXT)")
    with running(db) as sink:
        for _ in range(2):
            sink.apply('{"a": "[7654]", "b": "[7654]", "c": true}')
    assert [(each.levelname, each.message[:10]) for each in caplog.records] == [
        ("ERROR", f"Column t.{name}") for name in "abc"
    ]
    assert "7654" not in caplog.text


@on()
def test_the_older_reading_is_tried_if_a_constraint_refuses_the_newer(db):
    if db.dialect == "postgresql":
        db.do("CREATE TABLE t (c jsonb CHECK (c = '1'), u jsonb UNIQUE)")
        value = '"1"'
    else:
        db.do("CREATE TABLE t (c CHAR(5) CHECK (c = '1'), u CHAR(5) UNIQUE)")
        value = "true"
    with running(db) as sink:
        sink.apply(f'{{"c": {value}}}')
        sink.apply(f'{{"u": {value}}}')
        with pytest.raises(Reject):
            sink.apply(f'{{"u": {value}}}')
    with running(db, reading="0.4") as sink, pytest.raises(Reject):
        sink.apply(f'{{"c": {value}}}')
    assert db.count("t") == 2


@on("sqlite")
@pytest.mark.parametrize(("count", "warnings"), [(1931040101, 1), (1931040101000, 0), (19310401010000, 1), (0, 0)])
def test_an_implausible_time_is_stored_with_one_warning(db, count, warnings, caplog):
    db.do("CREATE TABLE t (c DATETIME)")
    with running(db, unit="ms") as sink:
        sink.apply(*[f'{{"c": {count}}}'] * 2)
    assert (db.count("t"), caplog.text.count("implausible")) == (2, warnings)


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
    with running(db, "INSERT INTO t VALUES (CASE WHEN :is_count THEN :c END)", reading="0.3") as sink:
        sink.apply('{"is_count": false, "c": "route 66"}')
    assert db.ask("SELECT c FROM t") == [(None,)]
