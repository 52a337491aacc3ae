"""A consumer that pauses between receiving a message and beginning its database transaction.

Arguments: url, topic, database. It prints "started", then "about to begin" with the message, continues when it reads a
line, and prints the outcome.
"""

import logging
import sqlite3
import sys
from typing import Any

from tallymq import Message, StaleAttempt, Tally

is_armed = False


class Stopping(sqlite3.Connection):
    """Waits for the test's signal before it begins a transaction."""

    def execute(self, sql: str, *parameters: Any) -> sqlite3.Cursor:
        if is_armed and sql.startswith("BEGIN"):
            print("about to begin", flush=True)
            sys.stdin.readline()
        return super().execute(sql, *parameters)


class Late(logging.Handler):
    """Prints the client's log lines about stale deliveries."""

    def emit(self, record: logging.LogRecord) -> None:
        if StaleAttempt.code in record.getMessage():
            print("too late", flush=True)


def main() -> None:
    global is_armed
    url, topic, database = sys.argv[1:]
    logging.getLogger("tallymq").addHandler(Late())

    def connect() -> sqlite3.Connection:
        return sqlite3.connect(database, timeout=30, isolation_level=None, factory=Stopping, check_same_thread=False)

    tally = Tally(url, inbox=connect)

    @tally.consumer(topic, group="bank-b", concurrency=1, lease_s=1)
    def set_balance(message: Message, db: sqlite3.Connection) -> None:
        db.execute("UPDATE account SET balance = ?", (message.json(),))
        print("handled", flush=True)

    tally.start()
    is_armed = True
    print("started", flush=True)
    tally.run()


if __name__ == "__main__":
    main()
