"""A database connection that kills its process at a chosen moment, to simulate a crash in the demo."""

import os
import signal
import sqlite3
from typing import Any


class MortalConnection(sqlite3.Connection):
    """Kills its own process right before or right after the COMMIT of one chosen transfer."""

    transfer = 0
    """The number of the current transfer, set by the program."""
    dies_at = 0
    """The transfer at whose COMMIT the process is killed; 0 means never."""
    dies_before_commit = False

    def execute(self, sql: str, parameters: Any = (), /) -> sqlite3.Cursor:
        """Execute the statement, killing the process before or after it if it is the chosen COMMIT."""
        fatal = sql == "COMMIT" and self.dies_at != 0 and self.transfer == self.dies_at
        if fatal and self.dies_before_commit:
            die()
        cursor = super().execute(sql, parameters)
        if fatal:
            die()
        return cursor


def die() -> None:
    """Kill this process with SIGKILL, so that nothing is flushed or closed."""
    os.kill(os.getpid(), signal.SIGKILL)


def connect(path: str) -> MortalConnection:
    """Open a connection that waits for other writers and syncs every COMMIT to disk."""
    connection = sqlite3.connect(path, factory=MortalConnection, timeout=30, check_same_thread=False)
    connection.execute("PRAGMA journal_mode = WAL")
    connection.execute("PRAGMA synchronous = FULL")
    return connection


def choose_death(text: str) -> None:
    """Set the crash point from text such as `after:20` or `before:60`. Empty text means no crash."""
    if text:
        when, _, number = text.partition(":")
        MortalConnection.dies_at = int(number)
        MortalConnection.dies_before_commit = when == "before"
