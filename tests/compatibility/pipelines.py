"""Records a relay in the middle of a shipment, a sink's inbox, and half messages that name their databases.

The relay publishes rows to the topic "transfers", and the sink inserts their bodies into the table `events`. The node
stops cleanly after a backup, so its state and the backup both hold what the shard remembers of the shipment.
"""

import contextlib
from collections.abc import Iterator
from pathlib import Path

from sqlalchemy import NullPool, create_engine

from tests.compatibility import adoption, tables
from tests.compatibility.deployment import BACKUP, Deployment, recorded
from tests.compatibility.internals import PRODUCER_ENGINE
from tests.compatibility.workflow_program import PENDING_S
from tests.compatibility.workflows import DATABASES, LOCKED_GROUPS, execute, insert_row
from tests.support.waiting import wait_for

PROGRAM = "tests.compatibility.pipeline_program"
_LOCK_EVENTS = {"sqlite": "BEGIN IMMEDIATE", "postgresql": "LOCK TABLE events", "mysql": "LOCK TABLES events WRITE"}


def running_relay(shop: Deployment):
    return shop.running("tallymq.cli", "relay", shop.database_url)


def running_sink(shop: Deployment):
    options = ("--group", "ledger", "--lease", f"{PENDING_S}s", "--sql", "INSERT INTO events (event) VALUES (:@body)")
    return shop.running("tallymq.cli", "sink", "transfers", shop.database_url, *options)


def bodies(shop: Deployment, topic: str) -> list[str]:
    return [each["body"] for each in shop.cli.run(f"message tail {topic} -n 100")]


def wait_until_shipped(shop: Deployment) -> None:
    left = f"SELECT topic FROM tallymq_messages UNION ALL SELECT topic FROM tallymq_outbox UNION ALL {LOCKED_GROUPS}"
    wait_for("the relay to finish", lambda: not shop.column(left), pause_s=0.2)


def record(code: dict[str, str], scratch: Path, output: Path) -> None:
    for name in DATABASES:
        folder = scratch / name
        with recorded(code, name, folder, output / f"{name}.pipelines.tar.xz") as shop:
            tables.migrate(code, name, shop.engine)
            shop.cluster.start()
            for topic in ("transfers", "receipts", "orders", "payments"):
                shop.cli.run(f"topic create {topic} --queues 1 --order {'none' if topic == 'payments' else 'key'}")
            with running_sink(shop):
                _applied_messages(shop)
                _unacknowledged_message(shop)
            shop.cluster.start()
            shop.cli.run("message publish transfers unread --key k")
            _half_messages(shop, code, folder)
            _shipment(shop)
            _lagging_replica(shop)
            shop.run("tallymq.cli", "backup", "create", str(folder / BACKUP))
            assert shop.cluster.nodes[0].stop() == 0


def _applied_messages(shop: Deployment) -> None:
    insert_row(shop, "transfers", "relayed")
    execute(shop, "CREATE TABLE replica AS SELECT * FROM tallymq_messages")
    with running_relay(shop):
        shop.wait_for_events("relayed")
        wait_until_shipped(shop)
    shop.cli.run("message publish orders forwarded --key k")
    with shop.running(PROGRAM, "bank"):
        shop.wait_for_events("forwarded")
        shop.wait_until_finished("bank", "orders")
    shop.wait_until_finished("ledger", "transfers")


@contextlib.contextmanager
def _events_locked(shop: Deployment) -> Iterator[None]:
    with contextlib.closing(shop.engine.raw_connection()) as connection:
        connection.cursor().execute(_LOCK_EVENTS[shop.engine.name])
        yield


def _unacknowledged_message(shop: Deployment) -> None:
    """Kill the node between a delivery and the sink's commit."""
    with _events_locked(shop):
        shop.cli.run("message publish transfers unacknowledged --key held")
        shop.cli.run("message trace held", until=lambda it: it["messages"][0]["groups"][0]["state"] == "in_flight")
        # The node has sent the delivery once it answers a later call.
        shop.cli.run("group show ledger")
        shop.cluster.nodes[0].kill()
    shop.wait_for_events("unacknowledged")


def _half_messages(shop: Deployment, code: dict[str, str], folder: Path) -> None:
    """Leave two payments of this database in doubt, one of a database that it has adopted, and one of a foreign one."""

    def pay_elsewhere(name: str) -> None:
        other = create_engine(f"sqlite:///{folder / name}.db", poolclass=NullPool)
        tables.migrate(code, "sqlite", other)
        shop.run(PROGRAM, "pay", name, str(other.url))

    pay_elsewhere("adopted")
    with shop.running(PROGRAM, "bank"):
        shop.cli.run("transaction check", *adoption.in_doubt(shop.cli))
        (former,) = wait_for("the check", lambda: adoption.foreign_ids(shop.engine))
    pay_elsewhere("foreign")
    for body in ("committed", "uncommitted"):
        shop.run(PROGRAM, "pay", body, str(shop.engine.url))
    shop.run("tallymq.cli", "transaction", "adopt", "--yes", former, shop.database_url)
    assert (len(adoption.in_doubt(shop.cli)), adoption.foreign_ids(shop.engine)) == (4, set())


def _shipment(shop: Deployment) -> None:
    insert_row(shop, "transfers", "stored")
    insert_row(shop, "receipts", "not stored")
    shop.run(PROGRAM, "relay", PRODUCER_ENGINE, shop.database_url)
    insert_row(shop, "transfers", "waiting")
    assert (bodies(shop, "transfers")[-1], bodies(shop, "receipts")) == ("stored", [])
    assert (shop.column("SELECT COUNT(*) FROM tallymq_outbox"), len(shop.column(LOCKED_GROUPS))) == ([2], 1)


def _lagging_replica(shop: Deployment) -> None:
    """Do what a failover to a lagging replica does: bring back a row that was sent, and lose a handler's commit."""
    overriding = "OVERRIDING SYSTEM VALUE" if shop.engine.name == "postgresql" else ""
    execute(shop, f"INSERT INTO tallymq_messages {overriding} SELECT * FROM replica")
    execute(shop, "DROP TABLE replica")
    execute(shop, "DELETE FROM tallymq_inbox WHERE consumer_group = 'bank'")
