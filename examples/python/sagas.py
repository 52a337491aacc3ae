"""A transfer with a refund, and an order by TCC: `sagas.py memory:// sqlite:///bank.db`.

One client and one database play every part here. The starter and each participant normally have their own.
"""

import contextlib
import sqlite3
import sys

from tallymq import Decline, Message, Saga, SagaResult, Step, Tally

TABLES = """
CREATE TABLE account (id TEXT PRIMARY KEY, balance INTEGER, is_open INTEGER);
INSERT INTO account VALUES ('lilei', 1000, 1), ('hanmeimei', 0, 1), ('lintao', 0, 0);
CREATE TABLE stock (free INTEGER, reserved INTEGER);
INSERT INTO stock VALUES (3, 0);
"""
TOPICS = ("credits", "stock.try", "stock.confirm", "stock.cancel", "ended")


def declare_transfer(tally: Tally) -> Saga:
    transfer = tally.saga("transfer", [Step("credits", group="bank-b")])

    @transfer.on_failed
    def refund(saga: SagaResult, db: sqlite3.Connection) -> None:
        db.execute("UPDATE account SET balance = balance + ? WHERE id = 'lilei'", [saga.json()["amount"]])
        tally.publish(db, "ended", f"{saga.id} was refunded: {saga.reason}")

    transfer.on_done(lambda saga, db: tally.publish(db, "ended", f"{saga.id} arrived"))
    return transfer


def send(tally: Tally, transfer: Saga, connection: sqlite3.Connection, payee: str) -> None:
    with tally.transaction(connection) as tx:
        connection.execute("UPDATE account SET balance = balance - 100 WHERE id = 'lilei'")
        transfer.start(tx, {"to": payee, "amount": 100}, id=f"to-{payee}")


def serve_credits(tally: Tally) -> None:
    @tally.consumer("credits", group="bank-b")
    def credit(message: Message, db: sqlite3.Connection) -> None:
        deposit = "UPDATE account SET balance = balance + :amount WHERE id = :to AND is_open"
        if db.execute(deposit, message.json()).rowcount == 0:
            raise Decline("account closed")


def declare_order(tally: Tally) -> Saga:
    steps = [
        Step("stock.try", group="stock", confirm="stock.confirm", compensate="stock.cancel", timeout="10m"),
        Step("credits", group="bank-b"),
    ]
    order = tally.saga("order", steps)
    order.on_done(lambda saga, db: tally.publish(db, "ended", f"{saga.id} was confirmed"))
    order.on_failed(lambda saga, db: tally.publish(db, "ended", f"{saga.id} was cancelled: {saga.reason}"))
    return order


def serve_stock(tally: Tally) -> None:
    @tally.consumer("stock.try", group="stock")
    def reserve(_message: Message, db: sqlite3.Connection) -> None:
        if db.execute("UPDATE stock SET free = free - 1, reserved = reserved + 1 WHERE free > 0").rowcount == 0:
            raise Decline("sold out")

    @tally.consumer("stock.confirm", group="stock")
    def confirm(_message: Message, db: sqlite3.Connection) -> None:
        db.execute("UPDATE stock SET reserved = reserved - 1")

    @tally.consumer("stock.cancel", group="stock")
    def cancel(_message: Message, db: sqlite3.Connection) -> None:
        db.execute("UPDATE stock SET free = free + 1, reserved = reserved - 1")


def main(url: str, database: str) -> None:
    connection = sqlite3.connect(database.removeprefix("sqlite:///"), timeout=30)
    connection.executescript(TABLES)
    with contextlib.closing(connection), Tally(url, service="bank-a", database=database) as tally:
        tally.migrate()
        transfer, order = declare_transfer(tally), declare_order(tally)
        serve_credits(tally)
        serve_stock(tally)
        for topic in TOPICS:
            tally.declare_topic(topic)
        tally.start()
        for payee in ("hanmeimei", "lintao"):
            send(tally, transfer, connection, payee)
            with tally.transaction(connection) as tx:
                order.start(tx, {"to": payee, "amount": 5}, id=f"from-{payee}")
        for message in tally.receive("ended", group="printer", limit=4):
            print(message.text())
            message.ack()


if __name__ == "__main__":
    main(*sys.argv[1:])
