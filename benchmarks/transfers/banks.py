"""The two databases, on one PostgreSQL server with fsync on."""

import subprocess

import psycopg

from benchmarks.measure import module
from benchmarks.transfers.job import ACCOUNTS
from tests.support.servers import Postgres

TABLES = f"""
CREATE TABLE account (id integer PRIMARY KEY, balance bigint NOT NULL);
INSERT INTO account SELECT generate_series(0, {ACCOUNTS - 1}), 0;
CREATE TABLE outbox (id bigserial PRIMARY KEY, body text NOT NULL);
CREATE TABLE inbox (id bigint PRIMARY KEY);
"""


class Banks:
    """Creates the source and the target database on a running server."""

    def __init__(self, server: Postgres) -> None:
        self.source, self.target = (server.url.replace("/postgres?", f"/{name}?") for name in ("source", "target"))
        self.pid = server.pid
        with server.connect() as connection:
            connection.execute("CREATE DATABASE source")
            connection.execute("CREATE DATABASE target")
        # A child process, because it runs the measured release, whose tables may differ.
        command = module("tallymq.cli", "migrate", "postgresql")
        self._tallymq_tables = subprocess.run(command, capture_output=True, text=True, timeout=120, check=True).stdout

    def reset(self) -> None:
        """Recreate all tables, so that every run starts from the same state."""
        for url in (self.source, self.target):
            with psycopg.connect(url) as connection:
                connection.execute("DROP SCHEMA public CASCADE; CREATE SCHEMA public")
                connection.execute(TABLES + self._tallymq_tables)
