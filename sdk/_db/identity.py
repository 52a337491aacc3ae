"""Tells whether two connections lead to the same database, however they were configured."""

from __future__ import annotations

from collections.abc import Generator

from tallymq._db.steps import Rows, Statement, text

Identity = tuple[str, ...]

_CLUSTER = "SELECT system_identifier::text FROM pg_control_system()"
_QUERIES = {
    # A physical replica gives the same answer, so a proxy may send this anywhere.
    "postgresql": f"SELECT ({_CLUSTER}), current_database()::text, to_regclass('tallymq_txn')::oid::text",
    # Proxies send a locking read to the primary.
    "mysql": "SELECT @@hostname, @@port, DATABASE() FOR UPDATE",
    "sqlite": "SELECT file FROM pragma_database_list WHERE name = 'main'",
}


def identify(dialect: str, by_status: bool) -> Generator[Statement, Rows, Identity]:
    """Return what a check depends on: the marker table, or with `by_status` only the PostgreSQL cluster."""
    found = yield Statement(_CLUSTER if by_status and dialect == "postgresql" else _QUERIES[dialect])
    return (dialect, *map(text, found.rows[0]))
