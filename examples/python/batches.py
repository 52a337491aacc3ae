"""Messages handled in batches: `batches.py tally://localhost:7070 sqlite:///bank.db`."""

import sqlite3
import sys
import threading

from tallymq import Message, Reject, Retry, Tally


def credit_all(messages: list[Message], db: sqlite3.Connection) -> None:
    amounts = [(message.json()["amount"], message.json()["to"]) for message in messages]
    cursor = db.executemany("UPDATE account SET balance = balance + ? WHERE id = ?", amounts)
    if cursor.rowcount < len(amounts):
        raise Reject("no such account")


def main(url: str, database: str) -> None:
    done = threading.Event()
    seen: set[str] = set()
    with Tally(url, service="bank", database=database) as tally:
        tally.migrate()
        tally.declare_topic("transfers", order="key")

        @tally.consumer("transfers", retry=Retry(16, "1s..5m"), concurrency=1, batch=100)
        def handle(messages: list[Message], db: sqlite3.Connection) -> None:
            credit_all(messages, db)
            seen.update(message.id for message in messages)
            if len(seen) == 10:
                done.set()

        for _ in range(10):
            tally.publish("transfers", {"to": "hanmeimei", "amount": 10}, key="hanmeimei")
        tally.start()
        done.wait(60)


if __name__ == "__main__":
    main(*sys.argv[1:])
