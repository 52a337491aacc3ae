"""Behaviour of single drivers and deployments that the matrix does not show."""

import asyncio
import contextlib
import sqlite3
import sys
import threading
import uuid
from concurrent.futures import ThreadPoolExecutor

import psycopg
import psycopg2
import psycopg2.pool
import pymysql
import pytest
from sqlalchemy import NullPool
from sqlalchemy.ext.asyncio import create_async_engine

from tallymq import ConfigurationError, Tally
from tallymq._base.threads import DaemonThreads
from tallymq._db.background_sql import BackgroundSql
from tallymq._db.sources import pools, source_of
from tallymq._db.steps import Statement
from tests.support.sdk import adapters
from tests.support.sdk.adapters import SUBTRACT, on_cursor
from tests.support.sdk.processes import run_program
from tests.support.servers import MariaDb, PgBouncer
from tests.support.waiting import until

ID = "a" * 32


@pytest.fixture
def pg(postgres):
    bank = adapters.postgres_bank(postgres)
    bank.prepare()
    return bank


@pytest.fixture(scope="module")
def mariadb(certificates):
    with MariaDb(f"--ssl-cert={certificates}/ours/db.pem", f"--ssl-key={certificates}/ours/db-key.pem") as server:
        yield server


@pytest.fixture
def mysql(mariadb):
    bank = adapters.mariadb_bank(mariadb)
    bank.prepare()
    return bank


async def outcomes(where):
    background_sql = BackgroundSql(source_of(where), DaemonThreads(1, "test"))
    try:
        return await background_sql.outcomes([ID])
    finally:
        await background_sql.close()


@pytest.mark.needs_mariadb
async def test_an_administrator_writes_no_fence_on_a_read_only_mysql_server(mysql, caplog):
    mysql.ask("SET GLOBAL read_only = ON")
    try:
        assert await outcomes(mysql.url()) == {}
    finally:
        mysql.ask("SET GLOBAL read_only = OFF")
    assert mysql.ask("SELECT * FROM tallymq_txn") == []
    assert "must reach the primary" in caplog.text
    assert await outcomes(mysql.url()) == {ID: False}


@pytest.mark.needs_mariadb
def test_ssl_ca_in_a_mysql_url_verifies_the_server(mysql, certificates):
    def cipher(query, url=None):
        with source_of(f"{url or mysql.url()}?{query}").open_own() as connection, connection.cursor() as cursor:
            cursor.execute("SHOW STATUS LIKE 'Ssl_cipher'")
            return cursor.fetchone()[1]

    assert cipher("ssl-mode=PREFERRED")
    assert cipher(f"ssl_ca={certificates}/ours/ca.pem")
    assert (bool(cipher("ssl-mode=REQUIRED")), cipher("ssl-mode=DISABLED")) == (True, "")
    with pytest.raises(pymysql.OperationalError, match="CERTIFICATE_VERIFY_FAILED"):
        cipher(f"ssl_ca={certificates}/other/ca.pem")
    assert cipher(f"ssl_ca={certificates}/other/ca.pem&ssl_verify_cert=False")
    assert cipher("useSSL=true", mysql.url().replace(":", "+pymysql:", 1))


@pytest.mark.needs_mariadb
@pytest.mark.parametrize(("query", "is_encrypted"), [("", True), ("?ssl-mode=DISABLED", False)])
async def test_async_handlers_of_a_mysql_url_get_tls_that_the_server_offers(mysql, query, is_encrypted):
    adapter, connection = await source_of(mysql.url() + query).open_async()
    try:
        ((_name, cipher),) = (await adapter.execute(connection, Statement("SHOW STATUS LIKE 'Ssl_cipher'"))).rows
    finally:
        await adapter.close(connection)
    assert bool(cipher) == is_encrypted


async def test_a_cancelled_check_closes_the_coroutine_that_would_have_connected():
    entered, released, connecting = threading.Event(), threading.Event(), asyncio.sleep(0)

    def connect():
        entered.set()
        released.wait(30)
        return connecting

    with ThreadPoolExecutor(1) as thread:
        probing = asyncio.create_task(BackgroundSql(source_of(connect), thread).probe())
        await until(entered.is_set)
        probing.cancel()
        await asyncio.wait([probing])
        released.set()
    await until(lambda: connecting.cr_frame is None)


MYSQLCLIENT = """
import json, sys
sys.modules["pymysql"] = sys.modules["aiomysql"] = None
import MySQLdb
from tallymq import ConfigurationError, Tally
from tallymq._db.sources import source_of
from tallymq.memory import Broker

def raises(kind, call):
    try:
        call()
    except kind:
        return True
    return False

def block():
    with tally.transaction(connection):
        pass

url, folder = sys.argv[1:]
with Broker() as broker, Tally(broker.url, group="a", checker=url) as tally, source_of(url).open() as connection:
    seen = {"idle": raises(ConfigurationError, block)}
    connection.cursor().execute("UPDATE account SET balance = 0")
    seen["open"] = raises(ConfigurationError, block)
for name in ("ours", "other"):
    seen[name] = raises(MySQLdb.OperationalError, source_of(f"{url}?ssl_ca={folder}/{name}/ca.pem").open)
for mode in ("REQUIRED", "DISABLED", f"VERIFY_CA&ssl_ca={folder}/ours/ca.pem"):
    with source_of(f"{url}?ssl-mode={mode}").open() as connection, connection.cursor() as cursor:
        cursor.execute("SHOW STATUS LIKE 'Ssl_cipher'")
        assert bool(cursor.fetchone()[1]) == (mode != "DISABLED"), mode
print(json.dumps(seen))
"""


@pytest.mark.needs_mariadb
@pytest.mark.needs_mysqlclient
def test_mysqlclient_refuses_an_open_transaction_and_a_foreign_certificate(mysql, certificates):
    """In a process of its own, because Django's tests install PyMySQL under the name MySQLdb."""
    refused = run_program(sys.executable, MYSQLCLIENT, mysql.url(), certificates)
    assert refused == {"idle": False, "open": True, "ours": False, "other": True}
    assert mysql.balance() == 1000


@pytest.mark.parametrize(
    ("query", "cause"),
    [
        ("ssl_ca=absent.pem", "not a file"),
        ("ssl_verify_cert=perhaps", "true or false"),
        ("ssl-mode=VERIFY_CA", "needs ssl_ca"),
        ("ssl_verify_identity=1&ssl_verify_cert=0", "contradicts"),
        ("sslmode=require", "The options are"),
    ],
)
def test_a_wrong_option_of_a_mysql_url_is_named(query, cause):
    with pytest.raises(ConfigurationError, match=cause):
        source_of(f"mysql://root@127.0.0.1/bank?{query}")


@pytest.mark.needs_postgres
@pytest.mark.needs_pgbouncer
async def test_checks_over_an_asyncpg_engine_leave_no_named_statement_behind_pgbouncer(postgres, pg):
    with PgBouncer(postgres) as bouncer:
        url = f"postgresql://bank@127.0.0.1:{bouncer.port}/postgres"
        names = {"prepared_statement_name_func": lambda: f"unique_{uuid.uuid4().hex}"}
        engine = create_async_engine(url.replace(":", "+asyncpg:", 1), poolclass=NullPool, connect_args=names)
        assert await outcomes(engine) == {ID: False}
        with psycopg.connect(url) as connection:
            left = connection.execute("SELECT name FROM pg_prepared_statements WHERE name !~ '^unique_'").fetchall()
        assert left == []


@pytest.mark.needs_postgres
@pytest.mark.parametrize("connect", [psycopg.connect, psycopg2.connect])
def test_a_block_on_an_autocommit_connection_has_its_access_mode(pg, memory_broker, connect):
    with (
        contextlib.closing(connect(pg.url())) as connection,
        Tally(memory_broker.url, group="a", checker=pg.url()) as tally,
    ):
        setattr(connection, "read_only" if connect == psycopg.connect else "readonly", True)
        connection.deferrable = True
        connection.autocommit = True
        with tally.transaction(connection), connection.cursor() as cursor:
            cursor.execute("SELECT current_setting('transaction_read_only'), current_setting('transaction_deferrable')")
            assert cursor.fetchone() == ("on", "on")


@pytest.mark.needs_postgres
@pytest.mark.parametrize("autocommit", [True, False])
def test_psycopg2_sends_nothing_after_a_rollback_by_hand_and_works_inside_its_own_with(pg, memory_broker, autocommit):
    memory_broker.create_topic("transfers")

    def transfer(body, then):
        with tally.transaction(connection) as tx:
            on_cursor(connection, SUBTRACT)
            tx.publish("transfers", body)
            then()

    with (
        contextlib.closing(psycopg2.connect(pg.url())) as connection,
        Tally(memory_broker.url, group="a", checker=pg.url()) as tally,
    ):
        connection.autocommit = autocommit
        with pytest.raises(ConfigurationError, match="ended before its block"):
            transfer("rolled back", connection.rollback)
        with connection:
            transfer("sent", lambda: None)
        memory_broker.wait_until_idle()
    assert ([each.text() for each in memory_broker.messages("transfers")], pg.balance()) == (["sent"], 900)


@pytest.mark.needs_postgres
async def test_a_psycopg2_pool_gets_its_connection_back_idle_after_a_failed_fence(pg, monkeypatch):
    with contextlib.closing(pg.connect()) as running:
        running.execute("INSERT INTO tallymq_txn VALUES (%s, 1, 0)", [ID])
        pool = psycopg2.pool.ThreadedConnectionPool(1, 1, pg.url())
        assert await outcomes(pool) == {}
    connection = pool.getconn()
    assert (connection.autocommit, connection.info.transaction_status) == (False, 0)
    monkeypatch.setattr(pools, "POOL_WAIT_S", 0.02)
    with pytest.raises(psycopg2.pool.PoolError, match="exhausted"):
        source_of(pool).open()
    pool.closeall()


def test_a_psycopg2_pool_that_is_not_thread_safe_is_refused():
    with pytest.raises(ConfigurationError, match="ThreadedConnectionPool"):
        source_of(psycopg2.pool.SimpleConnectionPool(0, 1))


def test_sqlite_with_autocommit_off_is_still_in_a_transaction_after_it_rolled_back_by_itself(path):
    connection = sqlite3.connect(path, autocommit=False)
    with contextlib.closing(connection), Tally("memory://", group="a", checker=f"sqlite:///{path}") as tally:
        with pytest.raises(sqlite3.IntegrityError), tally.transaction(connection):
            connection.execute("INSERT OR ROLLBACK INTO account VALUES ('it', 0)")
        assert connection.in_transaction
