"""A shop with sagas, an inbox and an outbox: `workflow_program.py FUNCTION [ARGUMENT ...]`. See `deployment.py`."""

import os
import sqlite3
import sys
import threading

from sqlalchemy import Connection, create_engine

from tallymq import Decline, Message, Reject, RetryLater, Saga, SagaExists, Step, Tally
from tallymq.sagas import command_of
from tests.compatibility.application import die_at_commit, note

PENDING_S, DAY_S = 900, 86_400
# The token of a lease whose relay may have published rows that are still in the outbox.
LOCKED = 2**63 - 1
STEP_TOPICS = ("reserve", "release", "confirm", "charge", "refund")
DECLINED = {"failed", "to-decline", "compensating", "stuck"}
# The topic on which the recording leaves each of these sagas waiting, and for how long.
HELD = {
    ("first-step", "reserve"): PENDING_S,
    ("second-step", "charge"): PENDING_S,
    ("to-decline", "charge"): PENDING_S,
    ("compensating", "release"): PENDING_S,
    ("confirming", "confirm"): PENDING_S,
    ("timing-out", "charge"): DAY_S // 2,
    ("aborted", "charge"): DAY_S // 2,
    ("closed", "reserve"): PENDING_S,
}


def engine():
    return create_engine(os.environ["DATABASE"])


def client(group: str, **options) -> Tally:
    return Tally(os.environ["TALLY"], group=group, **{"checker": engine(), "check_after_s": PENDING_S, **options})


def declare(tally: Tally, timeout_s: int = DAY_S) -> Saga:
    steps = [
        Step("reserve", group="store", compensate="release", confirm="confirm"),
        Step("charge", group="store", compensate="refund", timeout=f"{timeout_s}s"),
    ]
    order = tally.saga("order", steps, stuck_after="1d", concurrency=1)
    order.on_done(lambda saga, db: note(db, f"{saga.id}: done with {' and '.join(saga.results)}"))
    order.on_failed(lambda saga, db: note(db, f"{saga.id}: failed"))
    return order


def start(*names: str) -> None:
    database = engine()
    for name in names:
        with client("shop") as tally:
            order = declare(tally, PENDING_S if name == "timing-out" else DAY_S)
            if name in ("committed", "uncommitted"):
                die_at_commit(database, committed=name == "committed")
            try:
                with database.connect() as connection, tally.transaction(connection) as tx:
                    order.start(tx, name, id=name)
            except SagaExists:
                with database.begin() as connection:
                    note(connection, f"{name}: exists")


def starter() -> None:
    with client("shop") as tally:
        declare(tally)
        tally.run()


def take_step(message: Message, db: Connection) -> str:
    name, topic = message.text(), message.topic
    if "RECORDING" in os.environ:
        if (name, topic) in HELD:
            raise RetryLater(HELD[name, topic])
        if (name, topic) == ("stuck", "release"):
            raise Reject("out of order")
    if topic == "charge":
        assert list(command_of(message).results) == ["reserve"]
        if name in DECLINED:
            raise Decline("no funds")
    note(db, f"{name}: {topic}")
    return topic


def participant() -> None:
    with client("store", inbox=engine()) as tally:
        for topic in STEP_TOPICS:
            tally.consumer(topic, group="store", concurrency=1)(take_step)
        tally.consumer("payments", group="store")(lambda message, db: note(db, f"paid {message.text()}"))
        tally.run()


def dying_engine(stage: str):
    """Return an engine for a relay, which ends the process at a stage of `workflows.STAGES`."""
    import psycopg
    import pymysql

    class SqliteCursor(sqlite3.Cursor):
        pass

    class SqliteConnection(sqlite3.Connection):
        def execute(self, *arguments):
            return self.cursor(SqliteCursor).execute(*arguments)

    locking = []

    def execute_or_die(cursor, plain, query, *arguments, **options):
        statement = query.decode() if isinstance(query, bytes) else str(query)
        if stage == "shipped" and statement.startswith("DELETE") and "tallymq_outbox" in statement:
            os._exit(0)
        result = plain(cursor, query, *arguments, **options)
        if stage == "locked" and statement.startswith(f"UPDATE tallymq_relay SET token = {LOCKED}"):
            locking.append(cursor.connection)
        if statement == "COMMIT" and cursor.connection in locking:
            os._exit(0)
        return result

    def dying(plain):
        return lambda cursor, *arguments, **options: execute_or_die(cursor, plain, *arguments, **options)

    # The relay uses the driver's connection, so SQLAlchemy's events do not see its statements.
    for kind in (SqliteCursor, psycopg.Cursor, pymysql.cursors.Cursor):
        kind.execute = dying(kind.execute)
    url = os.environ["DATABASE"]
    return create_engine(url, connect_args={"factory": SqliteConnection} if url.startswith("sqlite") else {})


def send(group: str, topic: str, *bodies: str) -> None:
    """Commit messages in outbox mode. A group that is named after a stage gets only that far."""
    with client(group, mode="outbox", checker=dying_engine(group)) as tally:
        with engine().connect() as connection, tally.transaction(connection) as tx:
            for body in bodies:
                tx.publish(topic, body, key="k", tag="t", headers={"name": "value"})
        if group == "waiting":
            os._exit(0)


def ship(*groups: str) -> None:
    """Run a client of each group, which sends one more message to the topic of that name."""
    clients = {group: client(group, mode="outbox") for group in groups}
    for group, tally in clients.items():
        tally.start()
        with engine().connect() as connection, tally.transaction(connection) as tx:
            tx.publish(group, "new", key="k", tag="t", headers={"name": "value"})
    threading.Event().wait()


def execute(statement: str) -> None:
    """Run a statement here, because SQLite takes its time from the calling process."""
    with engine().begin() as connection:
        connection.exec_driver_sql(statement)


if __name__ == "__main__":
    {each.__name__: each for each in (start, starter, participant, send, ship, execute)}[sys.argv[1]](*sys.argv[2:])
