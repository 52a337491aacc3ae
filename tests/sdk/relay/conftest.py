"""Fixtures: a database of each kind with the client's tables, and the intake's steps without a service."""

import contextlib
from pathlib import Path
from typing import Any

import pytest

from tallymq._db.adapter import adapter_of, drive
from tallymq.proto import messaging_pb2
from tallymq.relay import moving, registration
from tallymq.relay.layout import layout_of
from tallymq.relay.table import Table, table_of
from tests.cli.conftest import bare  # noqa: F401 - a fixture
from tests.sdk.adapters import Bank, mariadb_bank, postgres_bank, sqlite_bank

GROUP = "bank"
INSERT = "INSERT INTO tallymq_messages (topic, message_key, body) VALUES "
DIALECTS = [
    "sqlite",
    pytest.param("postgresql", marks=pytest.mark.needs_postgres),
    pytest.param("mysql", marks=pytest.mark.needs_mariadb),
]
every_dialect = pytest.mark.parametrize("db", DIALECTS, indirect=True)


class Db:
    """A database, and the steps of the intake on it."""

    def __init__(self, bank: Bank) -> None:
        self.dialect, self.url, self.ask, self.connect = bank.dialect, bank.url(), bank.ask, bank.connect

    def do(self, *statements: str) -> None:
        with contextlib.closing(self.connect()) as connection:
            for sql in statements:
                connection.cursor().execute(sql)
            connection.commit()

    def run(self, steps: Any) -> Any:
        with contextlib.closing(self.connect()) as connection:
            adapter = adapter_of(connection)
            adapter.own(connection)
            return drive(adapter, connection, steps)

    def read(self, table: Table | None = None) -> moving.Batch:
        layout = self.run(layout_of(self.dialect, table or table_of()))
        self.run(registration.register(layout))
        return self.run(moving.read(layout, GROUP))

    def move(self, batch: moving.Batch) -> bool:
        return self.run(moving.move(batch, batch.encoded(), GROUP))

    def take(self, table: Table | None = None) -> None:
        assert self.move(self.read(table))

    def outbox(self) -> list[tuple[str, messaging_pb2.Record]]:
        rows = self.ask("SELECT topic, record FROM tallymq_outbox ORDER BY row_id")
        return [(topic, messaging_pb2.Record.FromString(bytes(record))) for topic, record in rows]

    def bodies(self) -> list[bytes]:
        return [record.body for _topic, record in self.outbox()]

    def count(self, table: str) -> int:
        return self.ask(f"SELECT COUNT(*) FROM {table}")[0][0]


@pytest.fixture
def db(request: pytest.FixtureRequest, tmp_path: Path) -> Db:
    dialect = getattr(request, "param", "sqlite")
    if dialect == "sqlite":
        bank = sqlite_bank(tmp_path / "bank.db")
        bank.ask("PRAGMA journal_mode = WAL")
    elif dialect == "postgresql":
        bank = postgres_bank(request.getfixturevalue("postgres"))
    else:
        bank = mariadb_bank(request.getfixturevalue("mariadb"))
    bank.prepare()
    made = Db(bank)
    made.do("DROP TABLE IF EXISTS outbox")
    return made
