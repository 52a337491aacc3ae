"""Proxies and pools hand one object to many transactions. No transaction affects another through it."""

import asyncio
import contextlib
import contextvars
import threading
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from datetime import UTC, datetime

import aiomysql
import pytest
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column, scoped_session

from tallymq._base import flows
from tallymq._db.adapter import adapter_of, execute
from tallymq._db.sources import Source, source_of
from tallymq._inbox.inbox import ConnectionLost, Inbox
from tallymq._inbox.rows import InboxRows
from tallymq._inbox.session import Session
from tests.support.sdk.adapter_clients import Running, books, client, consume, only
from tests.support.sdk.adapters import delivered, done, on_cursor, raise_if
from tests.support.sdk.driver_params import MARIADB, MYSQL_ADAPTERS
from tests.support.waiting import DEADLINE_S


@pytest.mark.long
@only("sqlalchemy-session-psycopg")
@pytest.mark.parametrize("kind", ["local connection", "local session", "scoped session"])
async def test_concurrent_blocks_behind_one_proxy_keep_their_own_messages(kit, memory_broker, kind):
    from werkzeug.local import LocalProxy

    current = contextvars.ContextVar("db")
    proxy = scoped_session(kit.sessions) if kind == "scoped session" else LocalProxy(current)
    connect = {"local connection": kit.bank.connect, "local session": kit.sessions, "scoped session": proxy}[kind]
    both_open = threading.Barrier(2, timeout=DEADLINE_S)

    def request(amount, error):
        current.set(connect())
        with contextlib.closing(current.get()), contextlib.suppress(KeyError), tally.transaction(proxy):
            both_open.wait()
            tally.publish(proxy, "out", amount)
            both_open.wait()
            raise_if(error)

    async with Running(client(kit, memory_broker), kit) as tally:
        with ThreadPoolExecutor(2) as threads:
            list(threads.map(request, [1, 10], [None, KeyError()]))
        assert await books(kit, memory_broker) == (0, 1)


@only("aiomysql-pool")
async def test_a_connection_whose_begin_fails_leaves_its_place_to_a_waiter(kit):
    async with aiomysql.create_pool(host="127.0.0.1", port=kit.bank.port, user="root", db="bank", maxsize=1) as pool:
        async with pool.acquire() as connection:
            number = connection.thread_id()
        first, second = (Inbox(source_of(pool), "g", "t", is_async=True) for _ in range(2))
        waiter = asyncio.create_task(second.handle([delivered(2, token=0)], repr))
        # This blocks the loop, so the pool does not notice the loss before it hands the connection out.
        kit.bank.ask(f"KILL {number}")
        with pytest.raises(ConnectionLost):
            await first.handle([delivered(1, token=0)], repr)
        assert await asyncio.wait_for(waiter, DEADLINE_S)


class Base(DeclarativeBase):
    pass


class Order(Base):
    __tablename__ = "orders"
    id: Mapped[int] = mapped_column(primary_key=True)


@only("pymysql", "aiomysql-pool", "sqlalchemy-session-pymysql")
async def test_a_handler_may_select_another_database(kit, memory_broker):
    for sql in ("DROP DATABASE IF EXISTS tenant", "CREATE DATABASE tenant", "CREATE TABLE tenant.orders (id int)"):
        kit.bank.ask(sql)
    errors = [None, KeyError(), None]

    async def handle(db, credit):
        await credit(1)
        await done(kit.run(db, "USE tenant"))
        if kit.sessions:
            db.add(Order(id=1))
        else:
            await done(kit.run(db, "INSERT INTO orders VALUES (1)"))
        raise_if(errors.pop())

    assert await consume(kit, memory_broker, handle, 3) == (2, 2)
    assert len(kit.bank.ask("SELECT * FROM tenant.orders")) == 2


@only("pymysql")
@pytest.mark.parametrize("token", [0, 5])
@pytest.mark.parametrize("error", [None, KeyError()])
async def test_a_pooled_connection_returns_to_the_database_that_it_came_with(kit, token, error):
    for sql in ("DROP DATABASE IF EXISTS second", "CREATE DATABASE second"):
        kit.bank.ask(sql)
    for table in ("tallymq_inbox", "tallymq_turn"):
        kit.bank.ask(f"CREATE TABLE second.{table} LIKE {table}")

    def as_tenant(db):
        on_cursor(db, "USE mysql")
        raise_if(error)

    with contextlib.closing(kit.bank.connect()) as db:
        inbox = Inbox(Source(lambda: db, lambda _adapter, _db: None, pooled=True), "bank-b", "transfers")
        assert inbox.handle([delivered(1, token)], repr)
        db.select_db("second")
        with contextlib.suppress(KeyError):
            assert inbox.handle([delivered(2, token)], as_tenant)
        with db.cursor() as cursor:
            cursor.execute("SELECT DATABASE()")
            assert cursor.fetchone() == ("second",)


@only("pymysql")
async def test_a_pooled_connection_is_not_asked_again_for_the_same_database(kit):
    with contextlib.closing(kit.bank.connect()) as db, db.cursor() as cursor:
        inbox = Inbox(Source(lambda: db, lambda _adapter, _db: None, pooled=True), "bank-b", "transfers")
        selects = []
        for number in (1, 2):
            inbox.handle([replace(delivered(number, token=0), visible_time=datetime.now(UTC))], repr)
            cursor.execute("SHOW SESSION STATUS LIKE 'Com_select'")
            selects.append(int(cursor.fetchone()[1]))
    assert selects[1] - selects[0] == 1


def assert_inserts_verify_the_database(db):
    for number, presumed in enumerate(["bank", "Bank", "bank"], start=1):
        session = Session("mysql", presumed_database=presumed)
        message = delivered(number, token=0)
        insert = InboxRows("g", session).insert("mysql", [(message.id, message)])
        assert (yield from execute(adapter_of(db), db, insert)) == 1
        assert bool(session.columns) == (presumed != "bank")


@only(*MYSQL_ADAPTERS, "mysqlclient")
async def test_an_insert_verifies_the_presumed_database(kit):
    run = flows.run_async if kit.is_async else flows.run
    async with kit.open() as db:
        await done(run(assert_inserts_verify_the_database(db)))


@pytest.mark.parametrize("django_bank", [MARIADB], indirect=True)
def test_an_insert_verifies_the_presumed_database_in_django(django_bank):
    from django.db import connections

    flows.run(assert_inserts_verify_the_database(connections[django_bank.alias]))
