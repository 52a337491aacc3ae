"""A bank's tables in PostgreSQL or MySQL: accounts, completed or declined transfers, receipts and refunds."""

import contextlib
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

import psycopg
import pymysql

from tallymq.databases.schema import statements

ACCOUNTS = 100
START_YUAN = 1_000
AMOUNT_MAX = 400
REGRET_EVERY = 19
"""Every nth transfer is rolled back just before its commit. It is coprime to ACCOUNTS, so every account is hit."""
SAGA_EVERY = 4
CLOSED_EVERY = 20
"""In a run with sagas, every nth account is closed. Only sagas pay into those, and a fifth of the sagas do."""

ERRORS = (psycopg.Error, pymysql.Error, OSError)
"""The exceptions that a database outage causes."""

TABLES = (
    "CREATE TABLE account (id integer PRIMARY KEY, balance bigint NOT NULL)",
    # One row per transfer, so it cannot be both made and declined.
    "CREATE TABLE transfer (number integer PRIMARY KEY, made smallint NOT NULL, amount bigint NOT NULL)",
    "CREATE TABLE closed (id integer PRIMARY KEY)",
    # Transfers that this bank took back, and credits that it undid. Without keys, so that a repeat is visible.
    "CREATE TABLE refund (number integer NOT NULL, amount bigint NOT NULL)",
    "CREATE TABLE undone (number integer NOT NULL, amount bigint NOT NULL)",
)
# No unique constraint on the transfer number, so that a duplicate credit is visible.
RECEIPT = "CREATE TABLE receipt (id {} PRIMARY KEY, number integer NOT NULL, amount bigint NOT NULL)"
COUNTING = {"postgresql": "serial", "mysql": "integer AUTO_INCREMENT"}
TOTALS = (
    "SELECT (SELECT sum(balance) FROM account), (SELECT coalesce(sum(amount), 0) FROM transfer),"
    " (SELECT coalesce(sum(amount), 0) FROM receipt), (SELECT count(*) FROM transfer),"
    " (SELECT coalesce(sum(amount), 0) FROM refund), (SELECT coalesce(sum(amount), 0) FROM undone),"
    " (SELECT count(*) FROM tallymq_saga WHERE state NOT IN ('done', 'failed'))"
)


@dataclass(frozen=True)
class Move:
    """The details of a transfer, derived from its number."""

    payer: int
    payee: int
    yuan: int
    is_regretted: bool


def move(number: int) -> Move:
    """The transfer of this number."""
    return Move(number * 31 % ACCOUNTS, number * 7 % ACCOUNTS, 1 + number * 37 % AMOUNT_MAX, number % REGRET_EVERY == 0)


@dataclass(frozen=True)
class Totals:
    """A snapshot of a bank: its balance, the yuan sent and received, and the count of made or declined transfers."""

    balance: int
    sent: int
    received: int
    done: int
    refunded: int
    undone: int
    """The yuan that were received and then compensated."""
    open_sagas: int

    @property
    def is_sound(self) -> bool:
        """Whether the balance equals the starting balance minus the yuan that left plus the yuan that came."""
        return self.balance == ACCOUNTS * START_YUAN - self.sent + self.refunded + self.received - self.undone


@dataclass(frozen=True)
class Books:
    """One bank's database. `kind` is postgresql or mysql, and `where` is a URL or a port respectively."""

    kind: str
    where: str

    @property
    def arguments(self) -> list[str]:
        """The command-line arguments that identify this database to another program."""
        return [self.kind, self.where]

    @property
    def url(self) -> str:
        """The database's URL."""
        return self.where if self.kind == "postgresql" else f"mysql://root@127.0.0.1:{self.where}/bank"

    def connect(self) -> Any:
        """Open an autocommit connection. Raises one of ERRORS."""
        if self.kind == "postgresql":
            return psycopg.connect(self.where, autocommit=True)
        return pymysql.connect(
            host="127.0.0.1",
            port=int(self.where),
            user="root",
            database="bank",
            autocommit=True,
            connect_timeout=5,
            ssl_disabled=True,  # Otherwise every connection loads the system's certificates.
        )

    def make(self) -> None:
        """Create the tables and fund the accounts."""
        with contextlib.closing(self.connect()) as connection:
            for sql in (*statements(self.kind), *TABLES, RECEIPT.format(COUNTING[self.kind])):
                execute(connection, sql)
            rows = ", ".join(f"({account}, {START_YUAN})" for account in range(ACCOUNTS))
            execute(connection, f"INSERT INTO account VALUES {rows}")

    def close_accounts(self) -> None:
        """Make some accounts decline every credit."""
        with contextlib.closing(self.connect()) as connection:
            execute(connection, f"INSERT INTO closed SELECT id FROM account WHERE mod(id, {CLOSED_EVERY}) = 0")

    def totals(self) -> Totals:
        """Read the totals in one statement, so that they are consistent. Raises one of ERRORS."""
        with contextlib.closing(self.connect()) as connection:
            (row,) = query(connection, TOTALS)
        return Totals(*(int(value) for value in row))

    def done(self) -> int:
        """Count the transfers made or declined. Raises one of ERRORS."""
        with contextlib.closing(self.connect()) as connection:
            return int(query(connection, "SELECT count(*) FROM transfer")[0][0])

    def transfers(self) -> dict[int, int]:
        """Return the amount of each completed transfer, by number."""
        return dict(self._numbers("SELECT number, amount FROM transfer WHERE made = 1"))

    def decisions(self) -> list[tuple[int, int]]:
        """Return the number of each transfer, with 1 if it was made and 0 if it was declined."""
        return self._numbers("SELECT number, made FROM transfer")

    def receipts(self) -> list[tuple[int, int]]:
        """Return the transfer number and amount of each credit."""
        return self._numbers("SELECT number, amount FROM receipt")

    def refunds(self) -> list[tuple[int, int]]:
        """Return the transfer number and amount of each refund."""
        return self._numbers("SELECT number, amount FROM refund")

    def undone(self) -> list[tuple[int, int]]:
        """Return the transfer number and amount of each compensated credit."""
        return self._numbers("SELECT number, amount FROM undone")

    def _numbers(self, sql: str) -> list[tuple[int, int]]:
        with contextlib.closing(self.connect()) as connection:
            return [(int(number), int(yuan)) for number, yuan in query(connection, sql)]


def execute(connection: Any, sql: str, arguments: Sequence[object] = ()) -> int:
    """Runs one statement; returns how many rows it touched."""
    with contextlib.closing(connection.cursor()) as cursor:
        cursor.execute(sql, arguments or None)
        return int(cursor.rowcount)


def query(connection: Any, sql: str, arguments: Sequence[object] = ()) -> list[tuple[Any, ...]]:
    """Run a query and return all rows."""
    with contextlib.closing(connection.cursor()) as cursor:
        cursor.execute(sql, arguments or None)
        return list(cursor.fetchall())
