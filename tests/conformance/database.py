"""A scenario's database, as the runner sees it: directly, and not through the client's proxy."""

import struct
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Self

import psycopg
import pymysql

from tallymq.databases import schema
from tests.support.servers import MariaDb, MySql, Postgres, Server

APPLICATION_TABLES = (
    "CREATE TABLE effect (place SERIAL PRIMARY KEY, label VARCHAR(100) NOT NULL)",
    "CREATE TABLE account (balance INTEGER NOT NULL)",
    "INSERT INTO account VALUES (0)",
)
POSTGRES_SHUTDOWN = b"SFATAL\0VFATAL\0C57P01\0Mterminating connection due to administrator command\0\0"
MYSQL_SHUTDOWN = b"\xff" + struct.pack("<H", 1053) + b"#08S01Server shutdown in progress"


@dataclass(frozen=True)
class Dialect:
    """What differs between the databases."""

    server: Callable[[], Server]
    mark: str
    kind: str
    user: str
    pause: str
    end_own_connection: str
    lock_waits: str
    idle_writers: str
    """Finds the ids of the sessions that have written in their transaction, and wait for their client."""
    insert_fence_unless_locked: tuple[str, ...]
    shutdown_reply: bytes
    """The error that a server sends when it shuts down, in its wire format."""


POSTGRESQL = Dialect(
    server=Postgres,
    mark="needs_postgres",
    kind="postgresql",
    user="bank",
    pause="SELECT 1 FROM pg_sleep(0.5)",
    end_own_connection="SELECT pg_terminate_backend(pg_backend_pid())",
    lock_waits="SELECT 1 FROM pg_stat_activity WHERE datname = current_database() AND wait_event_type = 'Lock'",
    idle_writers="SELECT pid FROM pg_stat_activity WHERE datname = current_database()"
    " AND state = 'idle in transaction' AND backend_xid IS NOT NULL",
    insert_fence_unless_locked=("SET LOCAL lock_timeout = 50; INSERT INTO tallymq_txn VALUES ('{}', 2, {})",),
    shutdown_reply=b"E" + struct.pack(">I", 4 + len(POSTGRES_SHUTDOWN)) + POSTGRES_SHUTDOWN,
)
MARIADB = Dialect(
    server=MariaDb,
    mark="needs_mariadb",
    kind="mysql",
    user="root",
    pause="SELECT SLEEP(0.5)",
    end_own_connection="KILL CONNECTION_ID()",
    lock_waits="SELECT 1 FROM information_schema.innodb_trx JOIN information_schema.processlist"
    " ON id = trx_mysql_thread_id WHERE db = DATABASE() AND trx_state = 'LOCK WAIT'",
    idle_writers="SELECT id FROM information_schema.innodb_trx JOIN information_schema.processlist"
    " ON id = trx_mysql_thread_id WHERE db = DATABASE() AND command = 'Sleep' AND trx_rows_modified > 0",
    insert_fence_unless_locked=(
        "SET STATEMENT innodb_lock_wait_timeout = 0 FOR INSERT INTO tallymq_txn VALUES ('{}', 2, {})",
    ),
    shutdown_reply=bytes([len(MYSQL_SHUTDOWN), 0, 0, 1]) + MYSQL_SHUTDOWN,
)
MYSQL = replace(
    MARIADB,
    server=MySql,
    mark="needs_mysql",
    # MySQL cannot set this for one statement, and waits for at least a second.
    insert_fence_unless_locked=("SET innodb_lock_wait_timeout = 1", "INSERT INTO tallymq_txn VALUES ('{}', 2, {})"),
)
DIALECTS = {"postgresql": POSTGRESQL, "mariadb": MARIADB, "mysql": MYSQL}


class Database:
    """A new database with the client's tables and the application's. Any thread may query it."""

    def __init__(self, dialect: Dialect, server: Server, name: str) -> None:
        self.dialect = dialect
        self.server = server
        self.name = name
        self.user = dialect.user
        """The account of the client. The runner keeps its own."""
        self.url = f"{dialect.kind}://{dialect.user}@127.0.0.1:{server.port}/{name}"
        self._lock = threading.Lock()

    def __enter__(self) -> Self:
        self._connection = self.server.connect()
        self.run(f"CREATE DATABASE {self.name}")
        if self.dialect is POSTGRESQL:
            self._connection.close()
            self._connection = psycopg.connect(self.url, autocommit=True)
        else:
            self.run(f"USE {self.name}")
        for statement in (*schema.statements(self.dialect.kind), *APPLICATION_TABLES):
            self.run(statement)
        return self

    def __exit__(self, *_: object) -> None:
        self._connection.close()
        if self.dialect is POSTGRESQL:  # Each of its databases takes 8 MB.
            with self.server.connect() as connection:
                connection.execute(f"DROP DATABASE {self.name} WITH (FORCE)")

    def run(self, statement: str) -> list:
        """Run a statement, and return the first column of its rows."""
        with self._lock, self._connection.cursor() as cursor:
            cursor.execute(statement)
            return [row[0] for row in cursor.fetchall()] if cursor.description else []

    def effects(self) -> list[str]:
        """Return the labels of the committed rows, in the order of their INSERTs."""
        return self.run("SELECT label FROM effect ORDER BY place")

    def fence(self, transaction_id: str) -> bool:
        """Insert a fence row, as a check does. Return False if another row with that id came first."""
        try:
            for statement in self.dialect.insert_fence_unless_locked:
                self.run(statement.format(transaction_id, int(time.time() * 1_000)))
        except psycopg.IntegrityError, psycopg.OperationalError, pymysql.IntegrityError, pymysql.OperationalError:
            return False
        return True
