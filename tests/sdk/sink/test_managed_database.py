"""A relay and a sink go on without a restart after a password's rotation, and after a failover."""

import contextlib
import os
import subprocess
import sys

import pytest

from tallymq.cli.database_url import FILE_VARIABLE
from tests.support.ports import free_port
from tests.support.sdk.adapters import mariadb_bank, postgres_bank
from tests.support.sdk.relay import INSERT, Db, scrape
from tests.support.servers import MariaDb, Postgres
from tests.support.tcp_proxy import TcpProxy
from tests.support.waiting import wait_for

QUICK = """
from tallymq._db import reach
from tallymq.cli import main
from tallymq._relay import intake, metrics as of_relay
from tallymq._sink import metrics as of_sink
reach.CHECK_S = intake.PAUSE_S = of_relay.COUNT_S = of_sink.CHECK_S = 0.2
main()
"""
ON_MYSQL = [pytest.mark.needs_mariadb, pytest.mark.soak]


class PostgresWithPasswords(Postgres):
    def set_up(self):
        super().set_up()
        rules = self.folder / "data" / "pg_hba.conf"
        rules.write_text("host all app 127.0.0.1/32 scram-sha-256\n" + rules.read_text())


@contextlib.contextmanager
def managed(dialect):
    """Yield a new server's database, with the table `item` and the user `app`, and the server's address."""
    with PostgresWithPasswords() if dialect == "postgresql" else MariaDb() as server:
        bank = postgres_bank(server) if dialect == "postgresql" else mariadb_bank(server)
        bank.prepare()
        db = Db(bank)
        tables = "ALL TABLES IN SCHEMA public" if dialect == "postgresql" else "bank.*"
        db.do("CREATE TABLE item (n INTEGER)", "CREATE USER app")
        db.do(f"GRANT SELECT, INSERT, UPDATE, DELETE ON {tables} TO app")
        set_password(db, "first-secret")
        yield db, f"127.0.0.1:{server.port}"


def set_password(db, password):
    db.do(f"ALTER USER app {'PASSWORD' if db.dialect == 'postgresql' else 'IDENTIFIED BY'} '{password}'")


def url_of(db, proxy, password):
    return f"{db.dialect}://app{password and ':' + password}@{proxy.address}/" + (
        "postgres" if db.dialect == "postgresql" else "bank?ssl-mode=DISABLED"
    )


class Pair:
    """A relay, and a sink that inserts its messages into `item` of the same database."""

    def __init__(self, stack, cluster, topic, log, **variables):
        self._topic = topic
        self._ports = (free_port(), free_port())
        sink = ["sink", topic, "--group", topic, "--into", "item", "--lease", "2s"]
        for words, port in zip((["relay", "--group", topic], sink), self._ports, strict=True):
            command = [sys.executable, "-c", QUICK, "--server", cluster.addresses, *words]
            command += ["--listen-http", f"127.0.0.1:{port}"]
            process = subprocess.Popen(command, env=os.environ | variables, stderr=stack.enter_context(log.open("ab")))
            stack.callback(process.wait)
            stack.callback(process.kill)
        stack.callback(lambda: print(log.read_text()))

    def wait_until_up(self, value):
        relay, sink = self._ports
        wait_for(f"the relay's up={value}", lambda: scrape(relay).get("up") == value)
        wait_for(f"the sink's up={value}", lambda: scrape(sink).get("tallymq_sink_up") == value)

    def pass_on(self, db, number):
        db.do(INSERT + f"""('{self._topic}', 'k', '{{"n": {number}}}')""")
        wait_for(f"message {number}", lambda: db.ask(f"SELECT 1 FROM item WHERE n = {number}"))

    def failed_attempts(self):
        return scrape(self._ports[1])["tallymq_sink_failed_total"]


@pytest.mark.long
@pytest.mark.parametrize(
    ("dialect", "variable"),
    [
        pytest.param("postgresql", FILE_VARIABLE, marks=pytest.mark.needs_postgres),
        pytest.param("postgresql", "PGPASSFILE", marks=[pytest.mark.needs_postgres, pytest.mark.soak]),
        pytest.param("mysql", FILE_VARIABLE, marks=ON_MYSQL),
    ],
)
def test_a_rotated_password_is_read_from_its_file(cluster, topic, tmp_path, dialect, variable):
    def store(password):
        file.write_text(f"*:*:*:app:{password}" if variable == "PGPASSFILE" else url_of(db, proxy, password))

    file = tmp_path / "secret"
    file.touch(0o600)
    with managed(dialect) as (db, address), TcpProxy(address) as proxy, contextlib.ExitStack() as stack:
        store("first-secret")
        variables = {"TALLYMQ_DATABASE_URL": url_of(db, proxy, ""), variable: str(file)}
        pair = Pair(stack, cluster, topic, tmp_path / "log", **variables)
        pair.pass_on(db, 1)
        set_password(db, "second-secret")
        proxy.cut()
        pair.wait_until_up(0)
        store("second-secret")
        pair.pass_on(db, 2)
        pair.wait_until_up(1)
        assert db.count("item") == 2
    assert "-secret" not in (tmp_path / "log").read_text()


@pytest.mark.soak
@pytest.mark.parametrize(
    "dialect", [pytest.param("postgresql", marks=pytest.mark.needs_postgres), pytest.param("mysql", marks=ON_MYSQL)]
)
def test_they_leave_an_old_primary_that_keeps_their_connections(cluster, topic, tmp_path, dialect):
    with contextlib.ExitStack() as stack:
        old, old_address = stack.enter_context(managed(dialect))
        new, new_address = stack.enter_context(managed(dialect))
        proxy = stack.enter_context(TcpProxy(old_address))
        url = url_of(old, proxy, "first-secret")
        pair = Pair(stack, cluster, topic, tmp_path / "log", TALLYMQ_DATABASE_URL=url)
        pair.pass_on(old, 1)
        if dialect == "mysql":
            old.do("SET GLOBAL read_only = ON")
        else:
            with contextlib.closing(old.connect()) as connection:
                connection.autocommit = True
                connection.execute("ALTER SYSTEM SET default_transaction_read_only = on")
                connection.execute("SELECT pg_reload_conf()")
        pair.wait_until_up(0)
        proxy.lead_to(new_address)
        pair.pass_on(new, 2)
        pair.wait_until_up(1)
        assert pair.failed_attempts() == 0
        assert old.count("item") == 1
