"""A bank's sender and receiver for each database adapter. This module hides the differences between them."""

import asyncio
import contextlib
import functools
import inspect
import sqlite3
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from dataclasses import dataclass, field
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import aiomysql
import aiosqlite
import asyncpg
import psycopg
import psycopg2
import psycopg_pool
import pymysql
import sqlalchemy
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from sqlalchemy.orm import sessionmaker

from tallymq import AsyncTally, Message, Tally
from tallymq.databases.schema import statements, table_names
from tests.support.sdk.drivers import driver_of
from tests.support.sdk.lock_limit import limited_cursor
from tests.support.servers import MariaDb, Postgres
from tests.support.waiting import wait_for

with contextlib.suppress(ImportError):  # Only `make mysqlclient` installs it.
    import MySQLdb

TABLE = "CREATE TABLE account (id VARCHAR(20) PRIMARY KEY, balance INTEGER NOT NULL)"
SUBTRACT = "UPDATE account SET balance = balance - 100"
ADD = "UPDATE account SET balance = balance + "
DUPLICATE = "INSERT INTO account VALUES ('it', 0)"
"""A statement that violates the primary key."""
EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


@dataclass
class Bank:
    """A database with the SDK's tables and one account with a balance of 1,000."""

    dialect: str
    connect: Callable[[], Any]
    """Opens a blocking connection for the test's own queries."""
    path: str = ""
    port: int = 0

    def prepare(self) -> None:
        """Reset the database to its initial state."""
        drops = (f"DROP TABLE IF EXISTS {name}" for name in (*table_names(), "account"))
        self.do(*drops, *statements(self.dialect), TABLE, "INSERT INTO account VALUES ('it', 1000)")

    def do(self, *sqls: str) -> None:
        """Run statements and commit them. Their waits for a table's lock are limited."""
        with contextlib.closing(self.connect()) as connection:
            with limited_cursor(connection, self.dialect) as cursor:
                for sql in sqls:
                    cursor.execute(sql)
            connection.commit()

    def ask(self, sql: str) -> list[tuple[Any, ...]]:
        """Run a query and return its rows."""
        connection = self.connect()
        try:
            cursor = connection.cursor()
            cursor.execute(sql)
            return [tuple(row) for row in cursor.fetchall()]
        finally:
            connection.close()

    def wait_for_blocked_transaction(self) -> None:
        """Return once any transaction waits for a lock."""
        sql = {
            "postgresql": "SELECT 1 FROM pg_locks WHERE NOT granted",
            "mysql": "SELECT 1 FROM information_schema.innodb_trx WHERE trx_state = 'LOCK WAIT'",
        }[self.dialect]
        # InnoDB refreshes innodb_trx only after 0.1 s without a reader.
        wait_for("a blocked transaction", lambda: self.ask(sql), pause_s=0.2)

    def balance(self) -> int:
        """Return the account's balance."""
        return int(self.ask("SELECT balance FROM account")[0][0])

    def url(self, driver: str = "") -> str:
        """Return the URL in SQLAlchemy's form or, without a driver, in the client's form."""
        scheme = f"{self.dialect}+{driver}" if driver else self.dialect
        if self.dialect == "sqlite":
            return f"{scheme}:///{self.path}"
        if self.dialect == "postgresql":
            return f"{scheme}://bank@127.0.0.1:{self.port}/postgres"
        return f"{scheme}://root@127.0.0.1:{self.port}/bank"


def sqlite_bank(path: Path) -> Bank:
    return Bank("sqlite", lambda: sqlite3.connect(path, timeout=30), path=str(path))


def postgres_bank(server: Postgres) -> Bank:
    return Bank("postgresql", lambda: psycopg.connect(server.url), port=server.port)


def mariadb_bank(server: MariaDb) -> Bank:
    settings = {"host": "127.0.0.1", "port": server.port, "user": "root", "database": "bank"}
    return Bank("mysql", lambda: pymysql.connect(**settings), port=server.port)


def bank_of(request: Any, tmp_path: Path, name: str) -> Bank:
    """Return a new bank on the database of an adapter."""
    dialect = driver_of(name).dialect
    if dialect == "sqlite":
        made = sqlite_bank(tmp_path / "bank.db")
    elif dialect == "postgresql":
        made = postgres_bank(request.getfixturevalue("postgres"))
    else:
        made = mariadb_bank(request.getfixturevalue("mariadb"))
    made.prepare()
    return made


@dataclass
class Kit:
    """One adapter on one bank. `where` is passed as checker= and inbox=, and `connect` opens a connection."""

    bank: Bank
    where: Any
    connect: Callable[[], Any]
    """Opens a connection as an application does. For an async adapter it returns an async context manager."""
    run: Callable[[Any, str], Any]
    """Runs a statement on a connection. For an async adapter it returns an awaitable."""
    is_async: bool = False
    sessions: Any = None
    """The session factory to bind, if the adapter sends messages with a session's commit."""
    closers: list[Callable[[], Any]] = field(default_factory=list)

    def client(self, url: str, **options: Any) -> Any:
        """Return a client for this adapter."""
        return (AsyncTally if self.is_async else Tally)(url, **options)

    async def transfer(self, tally: Any, fail: BaseException | None = None) -> None:
        """Debit 100 and publish a message in the same transaction."""
        if self.sessions is not None:
            await self._by_session(tally, fail)
            return
        if not self.is_async:
            await asyncio.to_thread(self._blocking, tally, fail)
            return
        async with self.connect() as connection, tally.transaction(connection) as tx:
            await self.run(connection, SUBTRACT)
            tx.publish("transfers", 100)
            raise_if(fail)

    def _blocking(self, tally: Tally, fail: BaseException | None) -> None:
        with contextlib.closing(self.connect()) as connection, tally.transaction(connection) as tx:
            self.run(connection, SUBTRACT)
            tx.publish("transfers", 100)
            raise_if(fail)

    async def _by_session(self, tally: Any, fail: BaseException | None) -> None:
        if self.is_async:
            async with self.sessions.begin() as session:
                await session.execute(sqlalchemy.text(SUBTRACT))
                await tally.publish(session, "transfers", 100)
                raise_if(fail)
            return

        def blocking() -> None:
            with self.sessions.begin() as session:
                session.execute(sqlalchemy.text(SUBTRACT))
                tally.publish(session, "transfers", 100)
                raise_if(fail)

        await asyncio.to_thread(blocking)

    def handler(self, seen: Callable[[list[Message]], None], batch: bool) -> Any:
        """Return a handler that credits each message's amount and then passes the messages to `seen`."""

        def amounts(messages: list[Message]) -> list[str]:
            return [ADD + str(int(message.json())) for message in messages]

        def blocking(messages: list[Message], db: Any) -> None:
            for sql in amounts(messages):
                self.run(db, sql)
            seen(messages)

        async def awaiting(messages: list[Message], db: Any) -> None:
            for sql in amounts(messages):
                await self.run(db, sql)
            seen(messages)

        def blocking_one(message: Message, db: Any) -> None:
            blocking([message], db)

        async def awaiting_one(message: Message, db: Any) -> None:
            await awaiting([message], db)

        if self.is_async:
            return awaiting if batch else awaiting_one
        return blocking if batch else blocking_one

    def careless(self, *after: Callable[[Any], Any]) -> Any:
        """Return a handler that credits the amount, then runs the `after` steps on `db` and swallows their errors."""

        def blocking(message: Message, db: Any) -> None:
            self.run(db, ADD + str(int(message.json())))
            for each in after:
                with contextlib.suppress(Exception):
                    each(db)

        async def awaiting(message: Message, db: Any) -> None:
            await self.run(db, ADD + str(int(message.json())))
            for each in after:
                with contextlib.suppress(Exception):
                    await each(db)

        return awaiting if self.is_async else blocking

    def open(self) -> contextlib.AbstractAsyncContextManager[Any]:
        """Open a connection, for a test that is written once for blocking and async adapters."""
        return self.connect() if self.is_async else entered(contextlib.closing(self.connect()))

    def as_handler(self, body: Callable[[Any, Any], Awaitable[None]]) -> Any:
        """Return a handler that runs `body(message, db)`. With a blocking adapter, it must never suspend."""

        def blocking(message: Any, db: Any) -> Any:
            try:
                body(message, db).send(None)
            except StopIteration as stop:
                return stop.value

        return body if self.is_async else blocking

    async def close(self) -> None:
        for closer in self.closers:
            await done(closer())


def delivered(amount: int, token: int, key: int = 7) -> Message:
    """Return a delivered message of a key-ordered topic, with the given key hash and fencing token."""
    facts = {"tag": "", "keys": (), "headers": {}, "priority": 0, "born_time": None}
    told = {"queue": key % 2, "attempt": 1, "offset": amount, "attempt_token": token, "key_hash": key}
    return Message(
        f"{amount:032x}", "transfers", key=str(key), body=b"%d" % amount, visible_time=EPOCH, **facts, **told
    )


async def done(result: Any) -> Any:
    """Return the result of a blocking or an async call."""
    return await result if inspect.isawaitable(result) else result


@contextlib.asynccontextmanager
async def entered(block: Any) -> AsyncIterator[Any]:
    """Enter a blocking or an async context manager."""
    async with contextlib.AsyncExitStack() as stack:
        yield await stack.enter_async_context(block) if hasattr(block, "__aenter__") else stack.enter_context(block)


def raise_if(error: BaseException | None) -> None:
    if error is not None:
        raise error


def owned(open_: Callable[[], Any]) -> Callable[[], contextlib.AbstractAsyncContextManager[Any]]:
    """Wrap an async connection factory in a context manager that closes the connection."""

    @contextlib.asynccontextmanager
    async def opened() -> AsyncIterator[Any]:
        connection = await open_()
        try:
            yield connection
        finally:
            await done(connection.close())

    return opened


def on_cursor(connection: Any, sql: str) -> None:
    connection.cursor().execute(sql)


async def on_async_cursor(connection: Any, sql: str) -> None:
    async with connection.cursor() as cursor:
        await cursor.execute(sql)


async def awaited_execute(connection: Any, sql: str) -> None:
    await connection.execute(sql)


def roll_back(connection: Any) -> Any:
    """Roll back with the connection's own method, or with SQL for asyncpg, which has none."""
    return connection.rollback() if hasattr(connection, "rollback") else connection.execute("ROLLBACK")


def on_session(session: Any, sql: str) -> Any:
    return session.execute(sqlalchemy.text(sql))


async def make(name: str, bank: Bank) -> Kit:
    """Return the kit for an adapter name."""
    if name.startswith("sqlalchemy"):
        return _sqlalchemy(name, bank)
    if name.endswith("-pool"):
        return await _pool(name, bank)
    if name in {"sqlite3", "psycopg", "psycopg2", "pymysql", "mysqlclient"}:
        other = {
            "psycopg2": functools.partial(psycopg2.connect, bank.url()),
            "mysqlclient": lambda: MySQLdb.connect(host="127.0.0.1", port=bank.port, user="root", database="bank"),
        }.get(name)
        return Kit(bank, other or bank.url(), other or bank.connect, on_cursor)
    if name == "psycopg-async":

        async def connect() -> Any:
            return await psycopg.AsyncConnection.connect(bank.url())

        return Kit(bank, connect, owned(connect), awaited_execute, is_async=True)
    if name == "aiosqlite":
        # Given only the URL, the client opens blocking connections for checks and async ones for handlers.
        opened = lambda: aiosqlite.connect(bank.path, timeout=30)  # noqa: E731 - a context manager of its own
        return Kit(bank, bank.url(), opened, awaited_execute, is_async=True)
    if name == "asyncpg":

        async def open_asyncpg() -> Any:
            return await asyncpg.connect(bank.url())

        return Kit(bank, open_asyncpg, owned(open_asyncpg), awaited_execute, is_async=True)
    assert name == "aiomysql"

    async def open_aiomysql() -> Any:
        return await aiomysql.connect(host="127.0.0.1", port=bank.port, user="root", db="bank")

    return Kit(bank, open_aiomysql, owned(open_aiomysql), on_async_cursor, is_async=True)


async def _pool(name: str, bank: Bank) -> Kit:
    if name == "asyncpg-pool":
        pool = await asyncpg.create_pool(bank.url(), min_size=1, max_size=4)
        return Kit(bank, pool, pool.acquire, awaited_execute, is_async=True, closers=[pool.close])
    if name == "aiomysql-pool":
        mysql = await aiomysql.create_pool(
            host="127.0.0.1", port=bank.port, user="root", db="bank", minsize=1, maxsize=4
        )
        return Kit(bank, mysql, mysql.acquire, on_async_cursor, is_async=True, closers=[mysql.close, mysql.wait_closed])
    assert name == "psycopg-async-pool"
    other = psycopg_pool.AsyncConnectionPool(bank.url(), min_size=1, max_size=4, open=False)
    await other.open()
    return Kit(bank, other, other.connection, awaited_execute, is_async=True, closers=[other.close])


def _sqlalchemy(name: str, bank: Bank) -> Kit:
    kind, driver = name.split("-")[1:]
    if driver_of(name).is_async:
        engine = create_async_engine(bank.url(driver))
        maker = async_sessionmaker(engine)
        if kind == "async":
            return Kit(bank, engine, engine.connect, on_session, is_async=True, closers=[engine.dispose])
        return Kit(bank, engine, maker, on_session, is_async=True, sessions=maker, closers=[engine.dispose])
    blocking = sqlalchemy.create_engine(bank.url(driver))
    sessions = sessionmaker(blocking)
    return Kit(bank, blocking, blocking.connect, on_session, sessions=sessions, closers=[blocking.dispose])


@contextlib.contextmanager
def new_sessions_read_only(bank: Bank) -> Iterator[None]:
    """Make the connections that are opened in the block read-only for good, like those to an old primary."""
    is_mysql = bank.dialect == "mysql"
    sql = "SET GLOBAL tx_read_only = {}" if is_mysql else "ALTER ROLE bank SET default_transaction_read_only = {}"
    with contextlib.closing(bank.connect()) as admin:
        on_cursor(admin, sql.format("ON"))
        admin.commit()
        try:
            yield
        finally:
            on_cursor(admin, sql.format("OFF"))
            admin.commit()
