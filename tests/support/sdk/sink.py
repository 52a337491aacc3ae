"""A database of each kind whose defaults would mislead a sink that relied on them, and a sink to run on it."""

import contextlib
import os
from dataclasses import dataclass, replace
from datetime import UTC, datetime

import pymysql
import pytest

from tallymq._inbox.inbox import Inbox
from tallymq._sink.drivers import driver_of
from tallymq._sink.handler import Sink
from tallymq._sink.readings import ValueOptions
from tallymq._sink.targets import Statements, Table
from tallymq.proto.timestamps import zone_named
from tests.support.sdk.adapters import delivered, mariadb_bank, postgres_bank, sqlite_bank
from tests.support.sdk.relay import Db
from tests.support.servers import MariaDb, MySql, Postgres

CREDIT = "UPDATE wallet SET balance = balance + :amount WHERE id = :to"
SERVER_ZONE = "America/New_York"
MODES = {
    "mariadb": "EMPTY_STRING_IS_NULL,TIME_ROUND_FRACTIONAL,ALLOW_INVALID_DATES,NO_BACKSLASH_ESCAPES",
    "mysql": "TIME_TRUNCATE_FRACTIONAL,ANSI_QUOTES",
}
MARKS = {
    "sqlite": [],
    "postgresql": [pytest.mark.needs_postgres],
    "mariadb": [pytest.mark.needs_mariadb],
    "mysql": [pytest.mark.needs_mysql, pytest.mark.soak],
}


def on(*products):
    """Run a test with the fixture `product` for each of these, or for all."""
    return pytest.mark.parametrize("product", [pytest.param(each, marks=MARKS[each]) for each in products or MARKS])


@contextlib.contextmanager
def misleading_databases(tmp_path_factory):
    """Yield a function that returns a product's database. A server starts when it is first asked for."""
    started = {}

    def database(product):
        if product not in started:
            with pytest.MonkeyPatch.context() as patch:
                patch.setenv("TZ", SERVER_ZONE)
                bank = _start(product, stack, tmp_path_factory)
            bank.prepare()
            started[product] = Db(bank)
            if product in MODES:
                # PyMySQL would load the system's certificates for each connection.
                started[product].url += "?ssl_mode=DISABLED"
                started[product].do("ALTER DATABASE CHARACTER SET utf8mb4", f"SET GLOBAL sql_mode = '{MODES[product]}'")
        return started[product]

    with contextlib.ExitStack() as stack:
        yield database


def _start(product, stack, tmp_path_factory):
    if product == "sqlite":
        return sqlite_bank(tmp_path_factory.mktemp("sqlite") / "bank.db")
    if product in MODES:
        kind = MySql if product == "mysql" else MariaDb
        server = stack.enter_context(kind("--skip-log-bin", "--innodb-flush-log-at-trx-commit=0"))
        settings = {"host": "127.0.0.1", "port": server.port, "user": "root", "database": "bank", "ssl_disabled": True}
        return replace(mariadb_bank(server), connect=lambda: pymysql.connect(**settings))
    server = stack.enter_context(Postgres())
    with server.connect() as connection:
        for setting in (f"timezone = '{SERVER_ZONE}'", "datestyle = 'ISO, DMY'", "intervalstyle = sql_standard"):
            connection.execute(f"ALTER DATABASE postgres SET {setting}")
        connection.execute("CREATE EXTENSION hstore")
        connection.execute("CREATE TYPE mood AS ENUM ('2', '1', 'calm')")
        connection.execute("CREATE DOMAIN moment AS timestamp")
        connection.execute("CREATE DOMAIN deadline AS moment")
    return postgres_bank(server)


@dataclass
class Running:
    """A sink with one worker, which keeps its connection."""

    sink: Sink
    inbox: Inbox

    def apply(self, *bodies):
        message = replace(delivered(1, 0), visible_time=datetime(2031, 7, 1, 12, tzinfo=UTC))
        messages = [replace(message, id=os.urandom(16).hex(), body=each.encode()) for each in bodies]
        assert self.inbox.handle(messages, lambda connection: self.sink.apply(messages, connection))


@contextlib.contextmanager
def running(db, *sql, table="t", columns="", zone=None, unit=None, own_unit=None, base64="", reading=None):
    driver = driver_of(db.url, reading)
    target = Statements(driver, sql) if sql else Table(driver, table, columns)
    units = {"": unit} | ({"c": own_unit} if own_unit else {})
    options = ValueOptions(
        zone and zone_named(zone), units, frozenset(base64.split()), reading or "portable", reading == "portable"
    )
    sink = Sink(driver, target, "g", options=options)
    problem = sink.problem()
    assert not problem, problem
    with contextlib.closing(Inbox(driver.source, "g", "t")) as inbox:
        yield Running(sink, inbox)


def read(db, sql):
    """Return the rows of a query, with times in UTC and in ISO 8601's order."""
    settings = {
        "postgresql": ["SET timezone = UTC", "SET intervalstyle = postgres"],
        "mysql": ["SET time_zone = '+00:00'"],
    }
    with contextlib.closing(db.connect()) as connection:
        cursor = connection.cursor()
        for each in (*settings.get(db.dialect, ()), sql):
            cursor.execute(each)
        return [tuple(row) for row in cursor.fetchall()]
