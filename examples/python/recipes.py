"""A shop's everyday jobs on PostgreSQL: see docs/guides/recipes.md.

Set TALLYMQ_URL, TALLYMQ_DATABASE_URL and PARTNER_URL. Call `set_up` once, and run `tallymq worker recipes:tally`.
"""

import logging
import os
import time
from datetime import timedelta
from urllib.error import HTTPError
from urllib.request import urlopen

from psycopg import Connection

from tallymq import Message, Postpone, Retry, Tally

TOPICS = ("unpaid", "edits", "codes", "exports", "payments", "invoices")
TABLES = """
CREATE TABLE orders (id int PRIMARY KEY, state text NOT NULL);
CREATE TABLE product (id int PRIMARY KEY, title text NOT NULL, version int NOT NULL);
CREATE TABLE search (LIKE product INCLUDING ALL);
CREATE TABLE export (id int, result text);
CREATE TABLE payment (id int, state text);
CREATE TABLE invoice (id int, state text);
"""

log = logging.getLogger(__name__)
tally = Tally(os.environ["TALLYMQ_URL"], service="shop", database=os.environ["TALLYMQ_DATABASE_URL"])


def set_up(db: Connection) -> None:
    tally.migrate()
    with db.transaction():
        db.execute(TABLES)
    for topic in TOPICS:
        tally.admin.create_topic(topic, queues=1)


def call_partner(action: str, number: int) -> str:
    with urlopen(f"{os.environ['PARTNER_URL']}/{action}/{number}", data=b"", timeout=60) as reply:
        return str(reply.read(), "utf-8")


def place(db: Connection, order: int, pay_within: timedelta = timedelta(minutes=30)) -> None:
    with tally.transaction(db) as tx:
        db.execute("INSERT INTO orders VALUES (%s, 'unpaid')", [order])
        tx.publish("unpaid", order, delay=pay_within)


def pay(db: Connection, order: int) -> bool:
    return db.execute("UPDATE orders SET state = 'paid' WHERE id = %s AND state = 'unpaid'", [order]).rowcount == 1


@tally.consumer("unpaid")
def cancel(message: Message, db: Connection) -> None:
    db.execute("UPDATE orders SET state = 'cancelled' WHERE id = %s AND state = 'unpaid'", [message.json()])


def edit(db: Connection, product: int, title: str, quiet: timedelta = timedelta(seconds=10)) -> None:
    with tally.transaction(db) as tx:
        update = "UPDATE product SET title = %s, version = version + 1 WHERE id = %s RETURNING version"
        for (version,) in db.execute(update, [title, product]):
            tx.publish("edits", {"id": product, "version": version}, delay=quiet)


@tally.consumer("edits")
def reindex(message: Message, db: Connection) -> None:
    db.execute(
        """INSERT INTO search SELECT id, title, version FROM product WHERE id = %(id)s AND version = %(version)s
        ON CONFLICT (id) DO UPDATE SET title = excluded.title, version = excluded.version
        WHERE search.version < excluded.version""",
        message.json(),
    )


def request_code(user: int, valid_s: float = 300) -> None:
    tally.publish("codes", {"user": user, "deadline": time.time() + valid_s})


@tally.consumer("codes", inbox=False)
def send_code(message: Message) -> None:
    if time.time() >= message.json()["deadline"]:
        return
    try:
        call_partner("code", message.json()["user"])
    except HTTPError as error:
        if error.code == 429:  # too many requests
            raise Postpone(3) from error
        raise


@tally.consumer("exports")
def export(message: Message, db: Connection) -> None:
    lock = "SELECT pg_try_advisory_xact_lock(7001, %s)"
    if not any(db.execute(lock, [slot]).fetchone() == (True,) for slot in range(4)):
        raise Postpone(1)
    db.execute("INSERT INTO export VALUES (%s, %s)", [message.json(), call_partner("export", message.json())])


@tally.consumer("payments")
def poll(message: Message, db: Connection) -> None:
    payment = message.json()
    may_wait = time.time() < payment["deadline"]
    try:
        state = call_partner("status", payment["id"])
    except Exception as error:  # HTTP clients have no common class for a timeout or a lost connection
        if not may_wait:
            raise
        log.warning("The status of payment %s is unknown: %s", payment["id"], error)
        state = "pending"
    if state == "pending" and may_wait:
        raise Postpone(2)
    db.execute("INSERT INTO payment VALUES (%s, %s)", [payment["id"], "overdue" if state == "pending" else state])


@tally.consumer("invoices", retry=Retry(3, "1s..1m"))
def send_invoice(message: Message, db: Connection) -> None:
    try:
        with db.transaction():  # a savepoint
            db.execute("INSERT INTO invoice VALUES (%s, 'sent')", [message.json()])
            call_partner("invoice", message.json())
    except Exception:
        if not message.last_attempt:
            raise
        db.execute("INSERT INTO invoice VALUES (%s, 'failed')", [message.json()])
