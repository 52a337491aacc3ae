"""A database with the relay's tables, and the steps of the relay without a service."""

import contextlib
import subprocess
import urllib.request
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from prometheus_client.parser import text_string_to_metric_families

from tallymq._db.adapter import adapter_of, drive
from tallymq._relay import moving, registration
from tallymq._relay.layout import layout_of
from tallymq._relay.table import Table, table_of
from tallymq.proto import messaging_pb2
from tallymq.proto.headers import RELAYED_HEADER
from tests.support.sdk.adapters import Bank, mariadb_bank, postgres_bank, sqlite_bank

GROUP = "bank"
INSERT = "INSERT INTO tallymq_messages (topic, message_key, body) VALUES "
DIALECTS = [
    "sqlite",
    pytest.param("postgresql", marks=pytest.mark.needs_postgres),
    pytest.param("mysql", marks=pytest.mark.needs_mariadb),
]
every_dialect = pytest.mark.parametrize("db", DIALECTS, indirect=True)
on_postgresql = pytest.mark.parametrize("db", DIALECTS[1:2], indirect=True)
Start = Callable[..., subprocess.Popen[bytes]]


class Db:
    """A database, and the steps of the intake on it."""

    def __init__(self, bank: Bank) -> None:
        self.dialect, self.url, self.ask, self.connect = bank.dialect, bank.url(), bank.ask, bank.connect
        self.do = bank.do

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


def make_db(request: pytest.FixtureRequest, tmp_path: Path) -> Db:
    """Return a new database of the dialect that the request's parameter names, by default SQLite."""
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


def headers_of(record) -> dict[str, bytes]:
    return {each.name: each.value for each in record.headers if each.name != RELAYED_HEADER}


def page(port: int, path: str) -> str:
    """Return a page of a relay, or "" unless it answers with success."""
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    try:
        with opener.open(f"http://127.0.0.1:{port}{path}", timeout=30) as reply:
            return reply.read().decode()
    except OSError:
        return ""


def scrape(port: int) -> dict[str, float]:
    families = text_string_to_metric_families(page(port, "/metrics"))
    return {each.name.removeprefix("tallymq_relay_"): each.value for family in families for each in family.samples}
