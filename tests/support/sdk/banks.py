"""Reads the SQLite databases that the `bank` fixture makes."""

import sqlite3
from collections.abc import Callable
from pathlib import Path

Bank = Callable[[str], Path]


def ask(path: Path, sql: str) -> list[tuple[object, ...]]:
    """Run a query and return its rows."""
    connection = sqlite3.connect(path, timeout=30)
    try:
        return connection.execute(sql).fetchall()
    finally:
        connection.close()


def balance(path: Path) -> int:
    """Return the account's balance."""
    return int(str(ask(path, "SELECT balance FROM account")[0][0]))
