"""A transfer with psycopg 3: `psycopg_blocking.py tally://localhost:7070 postgresql://user@localhost/bank`."""

import sys
import threading
from typing import Any

import psycopg

from tallymq import Message, Reject, Retry, Tally

Connection = psycopg.Connection[Any]


def transfer(tally: Tally, connection: Connection, amount: int) -> None:
    with tally.transaction(connection) as tx:
        cursor = connection.execute("UPDATE account SET balance = balance - %s WHERE id = 'lilei'", (amount,))
        if cursor.rowcount == 0:
            raise LookupError("no such account")
        tx.publish("transfers", {"to": "hanmeimei", "amount": amount}, key="hanmeimei")


def credit(message: Message, db: Connection) -> None:
    to, amount = message.json()["to"], message.json()["amount"]
    cursor = db.execute("UPDATE account SET balance = balance + %s WHERE id = %s", (amount, to))
    if cursor.rowcount == 0:
        raise Reject("no such account")


def main(url: str, database: str) -> None:
    done = threading.Event()
    with Tally(url, service="bank", database=database) as tally:
        tally.migrate()
        tally.declare_topic("transfers", order="key")

        @tally.consumer("transfers", ordered="key", retry=Retry(16, "1s..5m"))
        def handle(message: Message, db: Connection) -> None:
            credit(message, db)
            done.set()

        tally.start()
        with psycopg.connect(database) as connection:
            transfer(tally, connection, 100)
        done.wait(60)


if __name__ == "__main__":
    main(*sys.argv[1:])
