"""A client that sends and consumes until its input ends: `traffic.py NAME SERVICE_URL FOLDER`.

It notes what must arrive in NAME-sent.db and what it handled in NAME-received.db. Any error ends it.
"""

import itertools
import secrets
import select
import sqlite3
import sys
from contextlib import closing
from pathlib import Path

from tallymq import Message, Retry, Tally

TOPIC = "orders"
KEYS = 8
PAUSE_S = 0.02
# While FOLDER has this file, the client only consumes.
PAUSE_FILE = "pause"


def connect(folder: Path, name: str, what: str) -> sqlite3.Connection:
    return sqlite3.connect(folder / f"{name}-{what}.db", timeout=60, check_same_thread=False)


def note(db: sqlite3.Connection, key: str, body: str) -> None:
    db.execute("INSERT INTO messages (key, body) VALUES (?, ?)", (key, body))


def send_each_kind(tally: Tally, db: sqlite3.Connection, keys: list[str], label: str) -> None:
    """Send a database transaction over several queues, a plain message, a rolled-back half and a committed one."""
    with tally.transaction(db) as tx:
        for key in keys:
            note(db, key, f"{label} transaction {key}")
            tx.publish(TOPIC, f"{label} transaction {key}", key=key)
    tally.publish(TOPIC, f"{label} plain", key=keys[0])
    tally.prepare(TOPIC, f"{label} rolled back", key=keys[0]).rollback()
    tally.prepare(TOPIC, f"{label} committed", key=keys[0]).commit()
    with db:
        note(db, keys[0], f"{label} plain")
        note(db, keys[0], f"{label} committed")


def main(name: str, url: str, folder: Path) -> None:
    run = f"{name} {secrets.token_hex(4)}"
    databases = {"checker": lambda: connect(folder, name, "sent"), "inbox": lambda: connect(folder, name, "received")}
    with Tally(url, group=name, timeout_s=120, **databases) as tally, closing(connect(folder, name, "sent")) as db:

        @tally.consumer(TOPIC, group=name, ordered="key", lease_s=3, retry=Retry(1000, "100ms..500ms"), concurrency=2)
        def handle(message: Message, inbox: sqlite3.Connection) -> None:
            note(inbox, message.key, message.text())

        tally.start()
        # These two stay in doubt for as long as the client sends.
        kept, dropped = (tally.prepare(TOPIC, f"{run} long {end}", key=f"{run} {end}") for end in ("kept", "dropped"))
        for number in itertools.count():
            if select.select([sys.stdin], [], [], PAUSE_S)[0]:
                break
            if (folder / PAUSE_FILE).exists():
                continue
            send_each_kind(tally, db, [f"{name} {(number + each) % KEYS}" for each in range(3)], f"{run} {number}")
        kept.commit()
        dropped.rollback()
        with db:
            note(db, f"{run} kept", f"{run} long kept")
        # A first line stops the sending alone.
        sys.stdin.readline()
        print("sent", flush=True)
        sys.stdin.read()


if __name__ == "__main__":
    main(sys.argv[1], sys.argv[2], Path(sys.argv[3]))
