"""With several producer groups in one database, a key keeps its order whichever group ships it."""

import contextlib
import sqlite3

import pytest

from tallymq import DeliveryPath, Tally
from tallymq._base.records import outgoing
from tallymq._db import left_behind
from tallymq._db.adapter import adapter_of, drive
from tallymq._db.background_sql import BackgroundSql
from tallymq._outbox import leases, other_groups, reading
from tallymq._outbox import rows as outbox
from tests.support.nodes import Cluster
from tests.support.sdk.banks import Bank, ask
from tests.support.sdk.checks import Database
from tests.support.sdk.outbox import FOR_EVER_S, ROWS, Seen, client, outbox_client, put, spend
from tests.support.waiting import wait_for

pytestmark = pytest.mark.sample(1, rest="long")


def test_a_key_that_waits_in_the_outbox_of_another_group_is_not_overtaken(
    cluster: Cluster, topic: str, bank: Bank
) -> None:
    path = bank("lilei")
    put(path, "others", (topic, ["held", 1], "held"))
    with Seen(cluster, topic) as seen:
        with client(cluster, path) as tally:
            assert spend(tally, path, topic, ["held", 2], "held") is DeliveryPath.OUTBOX
            # A later row, so that it is shipped together with the first or after it.
            put(path, "bank", (topic, ["free", 1], "free"))
            assert seen.wait(1) == [["free", 1]]
            with client(cluster, path, group="others") as others:
                others.start()
                wait_for("the outbox empty", lambda: ask(path, ROWS) == [(0,)], FOR_EVER_S)
        assert seen.wait(3) == [["free", 1], ["held", 1], ["held", 2]]


async def test_each_group_ships_only_the_oldest_rows_of_a_key(
    database: Database, background_sql: BackgroundSql
) -> None:
    connection = database.connect()
    own_adapter = adapter_of(connection)

    def put_here(group: str, *keys: str) -> None:
        drive(own_adapter, connection, outbox.defer(group, [outgoing("t", b"", key=key) for key in keys]))
        own_adapter.commit(connection)

    async def keys_of(group: str) -> list[bytes]:
        lease = await background_sql.run(lambda dialect: leases.acquire(dialect, group, group))
        assert lease is not None
        return [row.outgoing.key for row in lease.rows]

    put_here("a", "x", "")
    put_here("b", "y", "x", "", "x")
    put_here("a", "x", "y", "z")
    assert await keys_of("a") == [b"x", b"", b"z"]
    assert await keys_of("b") == [b"y", b""]
    lease = await background_sql.run(lambda dialect: leases.acquire(dialect, "b", "b", ["t", "u"]))
    assert lease is not None
    assert not lease.rows
    cursor = connection.cursor()
    # A permanently rejected row blocks nothing.
    cursor.execute("UPDATE tallymq_outbox SET refusal = 'UNKNOWN_TOPIC' WHERE row_id = 1")
    own_adapter.commit(connection)
    assert await keys_of("b") == [b"y", b"x", b"", b"x"]
    connection.close()


@pytest.mark.parametrize("page", [2, 4])
@pytest.mark.sample(10)
async def test_a_page_behind_another_group_does_not_hide_what_comes_after_it(
    database: Database, background_sql: BackgroundSql, monkeypatch: pytest.MonkeyPatch, page: int
) -> None:
    """This holds whether the whole page is blocked or one of its rows is free."""
    monkeypatch.setattr(reading, "ROWS_MAX", page)
    connection = database.connect()
    own_adapter = adapter_of(connection)
    for group, keys in (("others", "x"), ("bank", "xxxyz")):
        drive(own_adapter, connection, outbox.defer(group, [outgoing("t", b"", key=key) for key in keys]))
    own_adapter.commit(connection)
    connection.close()
    lease = await background_sql.run(lambda dialect: leases.acquire(dialect, "bank", "bank"))
    assert lease is not None
    assert [row.outgoing.key for row in lease.rows] == [b"y", b"z"]


async def test_what_is_held_back_by_its_topic_does_not_hide_the_others(
    database: Database, background_sql: BackgroundSql
) -> None:
    connection = database.connect()
    own_adapter = adapter_of(connection)
    drive(
        own_adapter, connection, outbox.defer("bank", [outgoing(topic, b"") for topic in ("not-led", "led", "not-led")])
    )
    own_adapter.commit(connection)
    connection.close()
    lease = await background_sql.run(lambda dialect: leases.acquire(dialect, "bank", "bank", ["not-led"]))
    assert lease is not None
    assert [row.outgoing.topic for row in lease.rows] == ["led"]


@pytest.fixture
def quick_looks(monkeypatch, quick_retries):
    monkeypatch.setattr(left_behind, "LOOK_S", 0)


@pytest.mark.usefixtures("quick_looks")
def test_a_renamed_sender_names_the_rows_of_its_old_group_until_they_are_sent(memory_broker, path, caplog) -> None:
    put(path, "shop", ("transfers", "old", "key"))
    with outbox_client(memory_broker, path) as renamed:
        spend(renamed, path, "transfers", "new", "key")
        renamed.start()
        (problem,) = wait_for("the problem", lambda: renamed.health().problems)
        assert "tallymq relay DATABASE_URL --group shop" in problem
        assert problem in caplog.messages
        assert renamed.health().is_ready
        assert memory_broker.messages("transfers") == []

        with Tally(memory_broker.url, group="shop", checker=f"sqlite:///{path}", mode="outbox") as old:
            old.start()
            wait_for("the end of the problem", lambda: not renamed.health().problems)
            wait_for("an empty outbox", lambda: ask(path, ROWS) == [(0,)])
    assert [each.text() for each in memory_broker.messages("transfers")] == ["old", "new"]


def test_a_look_at_other_groups_that_keeps_failing_holds_up_no_row(memory_broker, path) -> None:
    def connect():
        db = sqlite3.connect(path, timeout=FOR_EVER_S)
        # As a statement timeout would.
        db.set_trace_callback(lambda sql: "producer_group >" in sql and db.interrupt())
        return db

    with Tally(memory_broker.url, group="shop", checker=connect, mode="outbox") as tally:
        spend(tally, path, "transfers", "paid")
        wait_for("the message", lambda: memory_broker.messages("transfers"))


async def test_the_work_of_another_group_changes_while_its_shipper_runs(
    database: Database, background_sql: BackgroundSql
) -> None:
    def look():
        return background_sql.run(lambda _dialect: other_groups.waiting_rows("b"))

    with contextlib.closing(database.connect()) as connection:
        adapter = adapter_of(connection)
        for group in ("a", "b", "c", "refused"):
            drive(adapter, connection, outbox.defer(group, [outgoing("t", b"")]))
        connection.cursor().execute("UPDATE tallymq_outbox SET refusal = 'X' WHERE producer_group = 'refused'")
        adapter.commit(connection)
    before = await look()
    await background_sql.run(lambda dialect: leases.acquire(dialect, "c", "its shipper", ["t"]))
    after = await look()
    assert set(before) == {"a", "c"}
    assert after["a"] == before["a"]
    assert after["c"] != before["c"]
