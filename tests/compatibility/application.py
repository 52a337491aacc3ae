"""One step of an application whose SDK tables are recorded: `application.py STEP NAME SERVICE_URL DATABASE_URL`.

NAME is its producer group, its consumer group and its topic. Several steps end the process at the worst moment.
"""

import os
import sys

from sqlalchemy import Connection, Engine, create_engine, text

from tallymq import Message, Tally


def note(db: Connection, event: str) -> None:
    db.execute(text("INSERT INTO events (event) VALUES (:event)"), {"event": event})


def send(tally: Tally, engine: Engine, topic: str, body: str) -> str:
    """Publish in a transaction, and return the name of the delivery path."""
    with engine.connect() as connection, tally.transaction(connection) as tx:
        note(connection, f"sent {body}")
        tx.publish(topic, body, key="k")
    return tx.delivery_path.value


def handle(message: Message, db: Connection) -> None:
    note(db, f"handled {message.text()}")


def die_at_commit(engine: Engine, *, committed: bool) -> None:
    commit = engine.dialect.do_commit

    def die(connection) -> None:
        if committed:
            commit(connection)
        os._exit(0)

    engine.dialect.do_commit = die


def main(step: str, name: str, url: str, database: str) -> None:
    engine, checker = create_engine(database), create_engine(database)
    options = {"fallback": "outbox", "fallback_after_s": 0.5} if step == "outbox" else {}
    with Tally(url, group=name, checker=checker, inbox=engine, check_after_s=86_400, **options) as tally:
        if step == "send":
            for body in ("acknowledged", "unacknowledged", "unread"):
                send(tally, engine, name, body)
        elif step == "consume":

            @tally.consumer(name, group=name, ordered="key", concurrency=1)
            def handle_and_die(message: Message, db: Connection) -> None:
                handle(message, db)
                if message.text() == "unacknowledged":
                    die_at_commit(engine, committed=True)

            tally.run()
        elif step == "outbox":
            assert [send(tally, engine, name, body) for body in ("outbox 1", "outbox 2")] == ["outbox"] * 2
        else:
            die_at_commit(engine, committed=step == "committed")
            send(tally, engine, name, step)


if __name__ == "__main__":
    main(*sys.argv[1:])
