"""The tables that the programs work on. The test resets and reads them over a connection of its own."""

import contextlib
import sqlite3

import psycopg

from tests.sdk.catalogue.programs import execute

SERIAL = {"sqlite": "INTEGER PRIMARY KEY", "postgresql": "serial PRIMARY KEY", "mysql": "serial PRIMARY KEY"}
TABLES = (
    "CREATE TABLE account (id int PRIMARY KEY, balance int NOT NULL CHECK (balance >= 0))",
    "CREATE TABLE entry (id {serial}, account int, amount int, FOREIGN KEY (account) REFERENCES account (id))",
    "CREATE TABLE log (id {serial}, line text)",
    # What `publish` is given on the bare driver.
    "CREATE TABLE sent (id {serial}, body text)",
    "CREATE TABLE invoice (id int PRIMARY KEY)",
    "INSERT INTO invoice VALUES " + ", ".join(f"({number})" for number in range(1, 13)),
)
DEFERRED = "CREATE TABLE card (account int REFERENCES account (id) DEFERRABLE INITIALLY DEFERRED)"
EXTRAS = {
    "sqlite": ("PRAGMA journal_mode = WAL", DEFERRED),
    "postgresql": (
        DEFERRED,
        (
            "CREATE FUNCTION debit(amount int) RETURNS int LANGUAGE sql"
            " AS 'UPDATE account SET balance = balance - amount WHERE id = 1 RETURNING balance'"
        ),
        (
            "CREATE FUNCTION record_durability() RETURNS void LANGUAGE sql AS $$UPDATE account"
            " SET balance = balance + 1 WHERE id = 3 AND current_setting('synchronous_commit') = 'remote_apply'$$"
        ),
        (
            "CREATE PROCEDURE credit(amount int) LANGUAGE sql"
            " AS 'UPDATE account SET balance = balance + amount WHERE id = 2'"
        ),
    ),
    "mysql": (
        "CREATE TABLE card (account int)",
        (
            "CREATE FUNCTION debit(amount int) RETURNS int MODIFIES SQL DATA"
            " BEGIN UPDATE account SET balance = balance - amount WHERE id = 1; RETURN amount; END"
        ),
        (
            "CREATE PROCEDURE credit(amount int)"
            " BEGIN UPDATE account SET balance = balance + amount WHERE id = 2; SELECT sum(balance) FROM account; END"
        ),
        (
            "CREATE PROCEDURE credit_and_commit(amount int)"
            " BEGIN START TRANSACTION; UPDATE account SET balance = balance + amount WHERE id = 2; COMMIT; END"
        ),
    ),
}
RESET = (
    *(f"DELETE FROM {table}" for table in ("card", "entry", "log", "sent", "account")),
    "INSERT INTO account VALUES (1, 1000), (2, 1000), (3, 1000)",
)
# Generated ids are left out, because a rollback does not take them back.
CONTENTS = {
    "account": "SELECT id, balance FROM account ORDER BY id",
    "entry": "SELECT account, amount FROM entry ORDER BY id",
    "log": "SELECT line FROM log ORDER BY id",
    "card": "SELECT account FROM card ORDER BY account",
}


class Database:
    """A database with the programs' tables, and those that `statements` create for a client."""

    def __init__(self, dialect, url, connection, statements):
        self.url, self._connection = url, connection
        self._reset = [*RESET, *["DELETE FROM tallymq_inbox"] * bool(statements)]
        for sql in (*(each.format(serial=SERIAL[dialect]) for each in TABLES), *EXTRAS[dialect], *statements):
            execute(connection, sql)
        self.reset()
        self.initial_rows = self.rows()

    def reset(self):
        for sql in self._reset:
            execute(self._connection, sql)

    def ask(self, sql):
        return execute(self._connection, sql)

    def rows(self):
        return {table: self.ask(sql) for table, sql in CONTENTS.items()}

    def sent(self):
        return [body for (body,) in self.ask("SELECT body FROM sent ORDER BY id")]


@contextlib.contextmanager
def create(dialect, place, name, statements):
    """Create a database on a server, or for SQLite in a folder. No test crashes a server, so none needs to sync."""
    if dialect == "sqlite":
        url = f"sqlite:///{place / name}.db"
        connection = sqlite3.connect(f"{place / name}.db", isolation_level=None)
        connection.execute("PRAGMA synchronous = OFF")
    elif dialect == "postgresql":
        with place.connect() as server:
            for sql in ("ALTER SYSTEM SET fsync = off", "SELECT pg_reload_conf()", f"CREATE DATABASE {name}"):
                server.execute(sql)
        url = f"postgresql://bank@127.0.0.1:{place.port}/{name}"
        connection = psycopg.connect(url, autocommit=True, options="-c lock_timeout=20s")
    else:
        url, connection = f"mysql://root@127.0.0.1:{place.port}/{name}", place.connect()
        for sql in ("SET GLOBAL innodb_flush_log_at_trx_commit = 0", f"CREATE DATABASE {name}", f"USE {name}"):
            execute(connection, sql)
    with contextlib.closing(connection):
        yield Database(dialect, url, connection, statements)
