"""Backs up a database with its own tools, and restores it under other names."""

import contextlib
import secrets
import sqlite3
import subprocess
from pathlib import Path

import psycopg
import pymysql
import pytest

from tallymq._relay.table import Table
from tallymq.proto.headers import outbox_id
from tests.support.sdk.adapters import Bank
from tests.support.sdk.relay import Db

SERIAL = {
    "sqlite": "INTEGER PRIMARY KEY AUTOINCREMENT",
    "postgresql": "BIGSERIAL PRIMARY KEY",
    "mysql": "BIGINT AUTO_INCREMENT PRIMARY KEY",
}


class Copies:
    """The backups of databases of one kind, which is that of the fixture `db`."""

    def __init__(self, request: pytest.FixtureRequest, db: Db, folder: Path) -> None:
        self._dialect, self._folder = db.dialect, folder
        fixture = {"postgresql": "postgres", "mysql": "mariadb"}.get(db.dialect)
        self._server = request.getfixturevalue(fixture) if fixture else None

    def dump(self, db: Db) -> bytes:
        if self._dialect == "sqlite":
            with contextlib.closing(db.connect()) as connection:
                return "\n".join(connection.iterdump()).encode()
        if self._dialect == "postgresql":
            return subprocess.check_output([self._server.program("pg_dump"), db.url])
        return subprocess.check_output([*self._client("mariadb-dump"), db.url.rpartition("/")[2]])

    def restore(self, dump: bytes, prefix: str = "copy") -> Db:
        """Load a dump into a new database with a random name."""
        name = f"{prefix}_{secrets.token_hex(4)}"
        if self._dialect == "sqlite":
            path = self._folder / f"{name}.db"
            made, url = Db(Bank("sqlite", lambda: sqlite3.connect(path))), f"sqlite:///{path}"
            with contextlib.closing(made.connect()) as connection:
                connection.executescript(dump.decode())
            made.url = url
            return made
        with self._server.connect() as connection:
            connection.cursor().execute(f"CREATE DATABASE {name}")
        port = self._server.port
        if self._dialect == "postgresql":
            url = f"postgresql://bank@127.0.0.1:{port}/{name}"
            made = Db(Bank("postgresql", lambda: psycopg.connect(url), port=port))
            command = [self._server.program("psql"), "-v", "ON_ERROR_STOP=1", url]
        else:
            url = f"mysql://root@127.0.0.1:{port}/{name}"
            settings = {"host": "127.0.0.1", "port": port, "user": "root", "database": name, "ssl_disabled": True}
            made = Db(Bank("mysql", lambda: pymysql.connect(**settings), port=port))
            command = [*self._client("mariadb"), name]
        subprocess.run(command, input=dump, check=True, capture_output=True)
        made.url = url
        return made

    def _client(self, program: str) -> list[str]:
        return [self._server.program(program), "--no-defaults", "-h127.0.0.1", f"-P{self._server.port}", "-uroot"]


def moved_ids(db: Db) -> list[str]:
    """Return the ids in the outbox, and empty it."""
    ids = [outbox_id(*each) for each in db.outbox()]
    db.do("DELETE FROM tallymq_outbox")
    assert all(ids)
    return ids


def send(db: Db, table: Table | None = None) -> list[str]:
    """Start a relay, and return the ids that it gives the waiting rows."""
    while (batch := db.read(table)).rows:
        assert db.move(batch)
    return moved_ids(db)
