"""A transfer with sqlite3: `sqlite_blocking.py tally://localhost:7070 sqlite:///bank.db`."""

import sqlite3
import sys
import threading
from contextlib import closing

from tallymq import Message, Reject, Retry, Tally


def transfer(tally: Tally, connection: sqlite3.Connection, amount: int) -> None:
    with tally.transaction(connection) as tx:
        cursor = connection.execute("UPDATE account SET balance = balance - ? WHERE id = 'lilei'", (amount,))
        if cursor.rowcount == 0:
            raise LookupError("no such account")
        tx.publish("transfers", {"to": "hanmeimei", "amount": amount}, key="hanmeimei")


def credit(message: Message, db: sqlite3.Connection) -> None:
    to, amount = message.json()["to"], message.json()["amount"]
    cursor = db.execute("UPDATE account SET balance = balance + ? WHERE id = ?", (amount, to))
    if cursor.rowcount == 0:
        raise Reject("no such account")


def main(url: str, database: str) -> None:
    done = threading.Event()
    with Tally(url, service="bank", database=database) as tally:
        tally.migrate()
        tally.declare_topic("transfers", order="key")

        @tally.consumer("transfers", ordered="key", retry=Retry(16, "1s..5m"))
        def handle(message: Message, db: sqlite3.Connection) -> None:
            credit(message, db)
            done.set()

        tally.start()
        with closing(sqlite3.connect(database.removeprefix("sqlite:///"), timeout=30)) as connection:
            transfer(tally, connection, 100)
        done.wait(60)


if __name__ == "__main__":
    main(*sys.argv[1:])
