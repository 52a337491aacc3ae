"""Rows that a relay cannot ship or settle do not block other rows."""

import re
import sqlite3
import threading
from collections.abc import Generator
from contextlib import closing
from typing import Any

import pytest

from tallymq import Unavailable
from tallymq._base.records import outgoing
from tallymq._db.adapter import drive
from tallymq._db.background_sql import BackgroundSql
from tallymq._outbox import leases, legacy_rows
from tallymq._outbox import rows as outbox
from tallymq._outbox.legacy_rows import LegacyRows
from tallymq._produce.batcher import Item
from tallymq._produce.engine import Engine
from tallymq.databases.schema import IDS_MAX, statements
from tallymq.exceptions import refusal_error
from tests.support.nodes import Cluster
from tests.support.sdk.banks import Bank, ask
from tests.support.sdk.checks import Database, begin
from tests.support.sdk.outbox import FOR_EVER_S, Seen, client, put
from tests.support.waiting import wait_for

pytestmark = pytest.mark.long


def test_a_shipment_with_an_unknown_outcome_blocks_only_its_own_topics(
    cluster: Cluster, topic: str, bank: Bank, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = bank("lilei")
    other = f"{topic}-other"
    cluster.create_topic(other)
    put(path, "bank", (topic, 1, "a"), (topic, 2, "a"), (other, 3, "a"))
    with closing(sqlite3.connect(path)) as connection, connection:
        connection.execute("UPDATE tallymq_outbox SET txn_id = ? WHERE row_id = 1", ["f" * 32])
    settle, can_tell = LegacyRows._settle_one, threading.Event()

    async def settle_later(self: LegacyRows, identity: str) -> None:
        if not can_tell.is_set():
            raise Unavailable("Nobody leads its shard.")
        await settle(self, identity)

    monkeypatch.setattr(LegacyRows, "_settle_one", settle_later)
    monkeypatch.setattr(legacy_rows, "SKIP_S", 3.0)
    with Seen(cluster, other) as of_other, Seen(cluster, topic) as seen, client(cluster, path) as tally:
        tally.start()
        assert of_other.wait(1) == [3]
        assert seen.bodies == []
        can_tell.set()
        # The service does not know the first transaction: it was decided and has since been forgotten.
        assert seen.wait(1) == [2]


def test_rows_wait_while_the_credential_is_rejected(
    cluster: Cluster, topic: str, bank: Bank, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = bank("lilei")
    put(path, "bank", (topic, 1, "a"))
    store, errors = Engine.ship, [refusal_error("UNAUTHENTICATED")]

    async def store_later(self: Engine, *arguments: Any) -> None:
        if errors:
            raise errors.pop()
        await store(self, *arguments)

    monkeypatch.setattr(Engine, "ship", store_later)
    with Seen(cluster, topic) as seen, client(cluster, path) as tally:
        tally.start()
        assert seen.wait(1) == [1]


def test_an_oversized_shipment_is_split(
    cluster: Cluster, topic: str, bank: Bank, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = bank("lilei")
    put(path, "bank", *((topic, ["a", number], "a") for number in range(30)))
    ship = Engine.ship

    async def ship_few(self: Engine, shard: int, items: list[Item], shipment: Any) -> None:
        if len(items) > 20:
            raise Unavailable("It was not stored in time.")
        await ship(self, shard, items, shipment)

    monkeypatch.setattr(Engine, "ship", ship_few)
    with Seen(cluster, topic) as seen, client(cluster, path) as tally:
        tally.start()
        assert seen.wait(30) == [["a", number] for number in range(30)]


def test_all_rows_of_a_topic_that_is_gone_are_set_aside_at_once(
    cluster: Cluster, topic: str, bank: Bank, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = bank("lilei")
    count = IDS_MAX + 1
    put(path, "bank", (topic, 1, "a"), *(("no-such-topic", 2, "a") for _ in range(count)), (topic, 3, "a"))
    acquire = leases.acquire
    turns: list[str] = []

    def acquire_and_note(*of_whom: Any) -> Generator[Any, Any, Any]:
        turns.append(of_whom[1])
        return acquire(*of_whom)

    monkeypatch.setattr(leases, "acquire", acquire_and_note)
    with Seen(cluster, topic) as seen, client(cluster, path) as tally:
        tally.start()
        assert seen.wait(2) == [1, 3]
        left = "SELECT topic, refusal, COUNT(*) FROM tallymq_outbox GROUP BY topic, refusal"
        wait_for("the others gone", lambda: ask(path, left) == [("no-such-topic", "UNKNOWN_TOPIC", count)], FOR_EVER_S)
    # One pass detects the problem, one ships and one settles nothing. A few empty passes may follow.
    assert len(turns) < 10


@pytest.mark.sample(6)
async def test_what_waits_in_a_table_of_an_earlier_build_is_found(
    database: Database, background_sql: BackgroundSql
) -> None:
    """In that table `txn_id` has no default, and is NULL for waiting rows."""
    own_adapter, connection = begin(database)
    with closing(connection):
        cursor = connection.cursor()
        cursor.execute("DROP TABLE tallymq_outbox")
        for sql in statements(own_adapter.dialect):
            if "tallymq_outbox" in sql:
                cursor.execute(re.sub("NOT NULL DEFAULT ''", "", sql))
        drive(own_adapter, connection, outbox.defer("bank", [outgoing("t", b"before")]))
        cursor.execute("UPDATE tallymq_outbox SET txn_id = NULL")
        drive(own_adapter, connection, outbox.defer("bank", [outgoing("t", b"since")]))
        own_adapter.commit(connection)
    for waiting in (1, 2):
        lease = await background_sql.run(lambda dialect: leases.acquire(dialect, "bank", "a"))
        assert lease is not None
        assert len(lease.rows) == waiting
        await background_sql.run(lambda dialect: outbox.probe_outbox(dialect, "bank"))
