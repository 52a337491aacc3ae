"""The outbox mode and group commit: `outbox_mode.py tally://localhost:7070 sqlite:///bank.db`."""

import contextlib
import sqlite3
import sys
import threading

from tallymq import Message, Reject, Tally


def main(url: str, database: str) -> None:
    done = threading.Event()
    seen: set[str] = set()
    with Tally(url, service="bank", database=database, mode="outbox") as tally:
        tally.migrate()
        tally.declare_topic("transfers", order="key")

        @tally.consumer("transfers", ordered="key", group_commit=100)
        def credit(message: Message, db: sqlite3.Connection) -> None:
            cursor = db.execute("UPDATE account SET balance = balance + ? WHERE id = ?", (message.json(), message.key))
            if cursor.rowcount == 0:
                raise Reject("no such account")
            seen.add(message.id)
            if len(seen) == 10:
                done.set()

        tally.start()
        with contextlib.closing(sqlite3.connect(database.removeprefix("sqlite:///"), timeout=30)) as connection:
            for _ in range(10):
                with tally.transaction(connection) as tx:
                    cursor = connection.execute("UPDATE account SET balance = balance - 10 WHERE id = 'lilei'")
                    if cursor.rowcount == 0:
                        raise LookupError("no such account")
                    tx.publish("transfers", 10, key="hanmeimei")
        done.wait(60)


if __name__ == "__main__":
    main(*sys.argv[1:])
