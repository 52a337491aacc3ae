"""A transfer with PyMySQL: `pymysql_blocking.py tally://localhost:7070 mysql://user@localhost/bank`."""

import sys
import threading
from typing import Any
from urllib.parse import unquote, urlsplit

import pymysql

from tallymq import Message, Reject, Retry, Tally

type Connection = pymysql.Connection[Any]


def transfer(tally: Tally, connection: Connection, amount: int) -> None:
    with tally.transaction(connection) as tx:
        with connection.cursor() as cursor:
            cursor.execute("UPDATE account SET balance = balance - %s WHERE id = 'lilei'", (amount,))
            if cursor.rowcount == 0 and amount != 0:  # MySQL counts only the rows that changed.
                raise LookupError("no such account")
        tx.publish("transfers", {"to": "hanmeimei", "amount": amount}, key="hanmeimei")


def credit(message: Message, db: Connection) -> None:
    to, amount = message.json()["to"], message.json()["amount"]
    with db.cursor() as cursor:
        cursor.execute("UPDATE account SET balance = balance + %s WHERE id = %s", (amount, to))
        if cursor.rowcount == 0 and amount != 0:
            raise Reject("no such account")


def connect(database: str) -> Connection:
    parts = urlsplit(database)
    return pymysql.connect(
        host=parts.hostname,
        port=parts.port or 3306,
        user=unquote(parts.username or ""),
        password=unquote(parts.password or ""),
        database=parts.path.removeprefix("/"),
    )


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
        connection = connect(database)
        transfer(tally, connection, 100)
        connection.close()
        done.wait(60)


if __name__ == "__main__":
    main(*sys.argv[1:])
