"""An import that skips bad orders, and a handler that answers each: `orders.py memory:// sqlite:///shop.db`."""

import contextlib
import sqlite3
import sys

from tallymq import Message, Tally

TABLES = ("CREATE TABLE orders (amount INTEGER CHECK (amount > 0))", "CREATE TABLE charges (amount INTEGER)")


def import_orders(tally: Tally, connection: sqlite3.Connection, amounts: list[int]) -> None:
    with tally.transaction(connection) as tx:
        for amount in amounts:
            with contextlib.suppress(sqlite3.IntegrityError), tx.savepoint():
                tx.publish("orders", {"amount": amount})
                connection.execute("INSERT INTO orders VALUES (?)", [amount])


def main(url: str, database: str) -> None:
    connection = sqlite3.connect(database.removeprefix("sqlite:///"), timeout=30)
    for sql in TABLES:
        connection.execute(sql)
    with contextlib.closing(connection), Tally(url, service="shop", database=database) as tally:
        tally.migrate()
        for topic in ("orders", "answers"):
            tally.declare_topic(topic)

        @tally.consumer("orders")
        def charge(message: Message, db: sqlite3.Connection) -> None:
            db.execute("INSERT INTO charges VALUES (?)", [message.json()["amount"]])
            tally.publish(db, "answers", {"charged": message.json()["amount"]})

        tally.start()
        import_orders(tally, connection, [10, -1, 30])
        for answer in tally.receive("answers", limit=2):
            print("charged", answer.json()["charged"])
            answer.ack()


if __name__ == "__main__":
    main(*sys.argv[1:])
