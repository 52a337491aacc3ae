"""During a service outage, messages wait in the application's database and are then sent once, in key order."""

import contextlib
import logging
import sqlite3
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tallymq import ConfigurationError, DeliveryPath, Message, Tally, Unavailable, UnknownTopic
from tallymq._db import steps, txn_table
from tallymq._db.adapter import drive
from tallymq._db.background_sql import KEPT_S_MAX, BackgroundSql
from tallymq._db.sources import source_of
from tallymq._outbox import leases, legacy_rows
from tallymq._outbox import rows as outbox
from tallymq._outbox.leases import Round
from tallymq.databases import schema
from tallymq.proto import admin_pb2
from tests.support.nodes import Cluster
from tests.support.sdk.banks import Bank, ask, balance
from tests.support.sdk.checks import Database, begin
from tests.support.sdk.outbox import FOR_EVER_S, ROWS, Seen, client, numbers_of, put, spend
from tests.support.sdk.transactions import transactions
from tests.support.tcp_proxy import TcpProxy
from tests.support.waiting import wait_for

pytestmark = pytest.mark.sample(1, rest="long")


def mark_as_half_messages(names: list[tuple[int, str]]) -> steps.Plain:
    """Give rows their transaction ids, as a shipper of an earlier release did."""
    for row_id, name in names:
        yield steps.Statement("UPDATE tallymq_outbox SET txn_id = ? WHERE row_id = ?", [name, row_id])


@pytest.mark.long
def test_transactions_continue_during_an_outage_and_messages_arrive_once_in_order(tmp_path: Path, bank: Bank) -> None:
    path = bank("lilei")
    with (
        Cluster.create(tmp_path / "node", node_count=1) as cluster,
        client(cluster, path, fallback_after_s=0.5) as tally,
    ):
        ways = [spend(tally, path, "t", [f"key-{n % 3}", n], f"key-{n % 3}") for n in range(30)]
        assert set(ways) == {DeliveryPath.OUTBOX}
        assert (balance(path), ask(path, ROWS)) == (970, [(30,)])
        cluster.start()
        cluster.create_topic("t")
        with Seen(cluster, "t") as seen:
            arrived = numbers_of(seen.wait(30))
            wait_for("the outbox empty", lambda: ask(path, ROWS) == [(0,)], FOR_EVER_S)
            assert spend(tally, path, "t", ["key-0", 30], "key-0") is DeliveryPath.SERVICE
            seen.wait(31)
        assert arrived == {f"key-{n}": [*range(n, 30, 3)] for n in range(3)}
        wait_for("no marker left", lambda: not ask(path, "SELECT * FROM tallymq_txn WHERE state = 1"), FOR_EVER_S)


@pytest.mark.long
def test_each_of_several_clients_finds_out_that_the_service_is_back(tmp_path: Path, bank: Bank) -> None:
    path = bank("lilei")
    with (
        Cluster.create(tmp_path / "node", node_count=1) as cluster,
        client(cluster, path, fallback_after_s=0.5) as first,
        client(cluster, path, fallback_after_s=0.5) as second,
    ):
        assert [spend(tally, path, "t", b"") for tally in (first, second)] == [DeliveryPath.OUTBOX, DeliveryPath.OUTBOX]
        cluster.start()
        cluster.create_topic("t")
        for tally in (first, second):
            wait_for("the way to the service", lambda tally=tally: spend(tally, path, "t", b"") is DeliveryPath.SERVICE)


def test_a_transaction_that_rolls_back_leaves_nothing_in_the_outbox(tmp_path: Path, bank: Bank) -> None:
    path = bank("lilei")
    nowhere = Cluster.create(tmp_path / "node", node_count=1)
    with client(nowhere, path, fallback_after_s=0.5) as tally:
        connection = sqlite3.connect(path, timeout=FOR_EVER_S, isolation_level=None)
        with contextlib.closing(connection):
            connection.execute("CREATE TABLE child (id INTEGER REFERENCES account (id) DEFERRABLE INITIALLY DEFERRED)")
            connection.execute("PRAGMA foreign_keys = ON")

            def fail() -> None:
                with tally.transaction(connection) as tx:
                    connection.execute("INSERT INTO child VALUES (5)")
                    tx.publish("t", b"")

            with pytest.raises(sqlite3.IntegrityError):
                fail()
    assert ask(path, ROWS) == [(0,)]


def test_a_key_that_waits_in_the_outbox_is_not_overtaken(cluster: Cluster, topic: str, bank: Bank) -> None:
    path = bank("lilei")
    # No relay runs for this group, so its row stays.
    put(path, "others", (topic, "first", "held"))
    with client(cluster, path) as tally:
        assert spend(tally, path, topic, "free", "free") is DeliveryPath.SERVICE
        assert spend(tally, path, topic, "keyless") is DeliveryPath.SERVICE
        assert spend(tally, path, topic, "second", "held") is DeliveryPath.OUTBOX


@pytest.mark.long
def test_a_half_whose_prepare_timed_out_is_rolled_back_by_its_check_and_its_message_arrives_once(
    cluster: Cluster, topic: str, bank: Bank, proxy: TcpProxy
) -> None:
    path = bank("lilei")
    with Seen(cluster, topic) as seen, client(proxy, path, fallback_after_s=1.0) as tally:
        tally.start()
        proxy.mute(after=b"unanswered")
        assert spend(tally, path, topic, 0, "unanswered") is DeliveryPath.OUTBOX
        proxy.cut()
        stored = wait_for("the half message", lambda: transactions(cluster, topic))[0]
        wait_for("the outbox empty", lambda: ask(path, ROWS) == [(0,)], FOR_EVER_S)
        assert seen.wait(1) == [0]

        def outcomes() -> list[tuple[int, str]] | None:
            """Return the outcome of the half whose reply was lost."""
            found = transactions(cluster, topic)
            if any(each.state == admin_pb2.TRANSACTION_STATE_IN_DOUBT for each in found):
                return None
            return [(each.state, each.decided_by) for each in found]

        (rolled_back,) = wait_for("the check", outcomes, FOR_EVER_S)
        assert rolled_back == (admin_pb2.TRANSACTION_STATE_ROLLED_BACK, "check")
        identity = stored.transaction_id.hex()
        # The check left a fence, so the original transaction can no longer commit the half either.
        assert ask(path, f"SELECT state FROM tallymq_txn WHERE txn_id = '{identity}'") == [(schema.ABORTED,)]
        assert spend(tally, path, topic, 1, "unanswered") is DeliveryPath.SERVICE
        assert seen.wait(2) == [0, 1]


def test_a_permanent_rejection_is_raised_at_once(cluster: Cluster, bank: Bank) -> None:
    path = bank("lilei")
    with client(cluster, path, fallback_after_s=30) as tally, pytest.raises(UnknownTopic):
        spend(tally, path, "no-such-topic", b"")
    assert (balance(path), ask(path, ROWS)) == (1000, [(0,)])


def test_a_row_that_is_refused_holds_up_no_other(cluster: Cluster, topic: str, bank: Bank) -> None:
    path = bank("lilei")
    put(path, "bank", (topic, 1, "a"), ("no-such-topic", 2, "a"), (topic, 3, "a"))
    with Seen(cluster, topic) as seen, client(cluster, path) as tally:
        tally.start()
        assert seen.wait(2) == [1, 3]
        left = "SELECT topic, refusal FROM tallymq_outbox"
        wait_for("the others gone", lambda: ask(path, left) == [("no-such-topic", "UNKNOWN_TOPIC")], FOR_EVER_S)
        assert spend(tally, path, topic, 4, "a") is DeliveryPath.SERVICE


@pytest.mark.long
def test_the_rows_of_a_paused_topic_wait_and_hold_up_no_others(cluster, topic, bank) -> None:
    path, paused = bank("lilei"), f"{topic}-paused"
    with Seen(cluster, topic) as seen, client(cluster, path) as tally:
        tally.admin.create_topic(paused)
        tally.admin.update_topic(paused, paused=True)
        put(path, "bank", (paused, 1, "a"), (topic, 2, "b"))
        tally.start()
        assert seen.wait(1) == [2]
        tally.admin.update_topic(paused, paused=False)
        wait_for("the paused row", lambda: tally.admin.describe_topic(paused).messages == 1, FOR_EVER_S)


@pytest.mark.long
def test_many_relays_ship_each_row_once(cluster: Cluster, topic: str, bank: Bank) -> None:
    path = bank("lilei")
    put(path, "bank", *((topic, [f"key-{n % 7}", n], f"key-{n % 7}") for n in range(300)))
    with Seen(cluster, topic) as seen, contextlib.ExitStack() as stack:
        for _ in range(3):
            stack.enter_context(client(cluster, path)).start()
        wait_for("the outbox empty", lambda: ask(path, ROWS) == [(0,)], FOR_EVER_S)
        assert numbers_of(seen.wait(300)) == {f"key-{n}": [*range(n, 300, 7)] for n in range(7)}


def test_a_relay_waiting_for_the_lock_inserts_nothing() -> None:
    """On MySQL, two waiting relays that inserted every second deadlocked each other and the lease holder."""
    steps_of, said = leases.acquire("mysql", "bank", "b" * 32), []
    with contextlib.suppress(StopIteration):
        statement = next(steps_of)
        while True:
            said.append(statement.sql.split()[0])
            # The lease looks free, and another relay takes it first.
            row = (None, 1) if "COALESCE" in statement.sql else (0 if "read_only" in statement.sql else 1,)
            statement = steps_of.send(steps.Rows(0, [row]))
    assert "UPDATE" in said
    assert "INSERT" not in said


async def test_the_relay_lock_is_exclusive_on_every_database(database: Database, background_sql: BackgroundSql) -> None:
    stack, connection = begin(database)
    from tallymq._base.records import outgoing

    messages = [outgoing("t", {"n": n}, key=f"k{n}" if n else "") for n in range(3)]
    drive(stack, connection, outbox.defer("bank", messages))
    stack.commit(connection)
    connection.close()

    async def acquire(owner: str) -> Round | None:
        return await background_sql.run(lambda dialect: leases.acquire(dialect, "bank", owner))

    lease = await acquire("a" * 32)
    assert lease is not None
    assert [row.outgoing for row in lease.rows] == messages
    assert await acquire("b" * 32) is leases.HELD_ELSEWHERE
    again = await acquire("a" * 32)
    assert again is not None
    assert again.token > lease.token
    names = [(row.number, f"{row.number:032x}") for row in lease.rows]
    await background_sql.run(lambda _dialect: mark_as_half_messages(names))
    settled = await acquire("a" * 32)
    assert settled is not None
    assert (list(settled.shipped), list(settled.rows)) == (names, [])
    assert await background_sql.run(lambda _dialect: outbox.is_waiting([outbox.key_hash(messages[1])]))
    await background_sql.run(lambda dialect: legacy_rows.delete(dialect, "bank", [name for _number, name in names]))
    assert not await background_sql.run(lambda _dialect: outbox.is_waiting([outbox.key_hash(messages[1])]))


async def test_shipping_waits_for_no_open_transaction(database: Database, background_sql: BackgroundSql) -> None:
    from tallymq._base.records import outgoing

    messages, name = [outgoing("t", b"")] * 20, "f" * 32
    stack, connection = begin(database)
    with contextlib.closing(connection):
        drive(stack, connection, outbox.defer("bank", messages))
        stack.commit(connection)
        lease = await background_sql.run(lambda dialect: leases.acquire(dialect, "bank", "a"))
        assert lease is not None
        rows = [(row.number, name) for row in lease.rows]
        if database.waits:
            # The other databases allow one writer at a time.
            stack.begin(connection)
            drive(stack, connection, outbox.defer("bank", messages))
        # Each would fail after waiting a second for the other transaction.
        await background_sql.run(lambda dialect: outbox.set_aside(dialect, [number for number, _name in rows], "", "x"))
        await background_sql.run(lambda _dialect: mark_as_half_messages(rows))
        await background_sql.run(lambda dialect: outbox.delete(dialect, [number for number, _name in rows[1:]]))
        await background_sql.run(lambda dialect: legacy_rows.delete(dialect, "bank", [name]))
        stack.commit(connection)
    left = await background_sql.run(lambda dialect: leases.acquire(dialect, "bank", "a"))
    assert list(left.shipped) == []
    assert len(left.rows) == (len(messages) if database.waits else 0)


async def test_deleting_many_transactions_waits_for_no_open_one(
    database: Database, background_sql: BackgroundSql
) -> None:
    from tallymq._base.records import outgoing

    messages = [outgoing("t", b"")] * 250  # From about 200 ids on, MariaDB reads all of a group's rows.
    stack, connection = begin(database)
    with contextlib.closing(connection):
        drive(stack, connection, outbox.defer("bank", messages))
        stack.commit(connection)
        lease = await background_sql.run(lambda dialect: leases.acquire(dialect, "bank", "a"))
        names = [(row.number, f"{row.number:032x}") for row in lease.rows]
        await background_sql.run(lambda _dialect: mark_as_half_messages(names))
        if database.waits:
            stack.begin(connection)
            drive(stack, connection, outbox.defer("bank", messages[:1]))
        await background_sql.run(
            lambda dialect: legacy_rows.delete(dialect, "bank", [name for _number, name in names[1:]])
        )
        stack.commit(connection)
    left = await background_sql.run(lambda dialect: leases.acquire(dialect, "bank", "a"))
    assert list(left.shipped) == names[:1]


async def test_a_connection_that_is_kept_sees_what_others_committed(database: Database) -> None:
    from tallymq._base.records import outgoing

    message = outgoing("t", b"", key="k")
    with ThreadPoolExecutor(1) as executor:
        reader = BackgroundSql(source_of(database.where).unpooled, executor, keeps_connection=True)
        for expected in (False, True):
            assert await reader.run(lambda _dialect: outbox.is_waiting([outbox.key_hash(message)])) is expected
            stack, connection = begin(database)
            drive(stack, connection, outbox.defer("bank", [message]))
            if not expected and database.waits:
                # The uncommitted row is invisible to other connections.
                assert not await reader.run(lambda _dialect: outbox.is_waiting([outbox.key_hash(message)]))
            stack.commit(connection)
            connection.close()
        await reader.close()


async def test_a_kept_connection_that_died_or_may_have_is_replaced(bank: Bank) -> None:
    path = bank("lilei")
    with ThreadPoolExecutor(1) as executor:
        opened: list[sqlite3.Connection] = []

        def connect() -> sqlite3.Connection:
            opened.append(sqlite3.connect(path, timeout=FOR_EVER_S, isolation_level=None))
            return opened[-1]

        reader = BackgroundSql(source_of(connect), executor, keeps_connection=True)
        for _ in range(3):
            await reader.run(lambda _dialect: txn_table.probe())
        assert len(opened) == 1
        executor.submit(opened[0].close).result(FOR_EVER_S)
        await reader.run(lambda _dialect: txn_table.probe())
        assert len(opened) == 2
        # Simulate a long-idle connection, which may have died silently.
        reader._kept.used_time -= 2 * KEPT_S_MAX
        await reader.run(lambda _dialect: txn_table.probe())
        assert len(opened) == 3
        await reader.close()


def test_a_fallback_needs_a_checker_and_its_tables(cluster: Cluster, tmp_path: Path) -> None:
    with pytest.raises(ConfigurationError, match="checker="):
        Tally(cluster.url, group="bank", fallback="outbox")
    with pytest.raises(ConfigurationError, match="does not go together"):
        Tally(cluster.url, group="bank", checker="postgresql:///x", fallback="outbox", check_by="pg_xact_status")
    with pytest.raises(ConfigurationError, match="fallback"):
        Tally(cluster.url, group="bank", checker="sqlite:///x.db", fallback="elsewhere")
    path = tmp_path / "old.db"
    with contextlib.closing(sqlite3.connect(path)) as connection:
        connection.execute("CREATE TABLE tallymq_txn (txn_id TEXT PRIMARY KEY, state INTEGER, created_ms INTEGER)")
    with client(cluster, path) as tally, pytest.raises(ConfigurationError, match="tallymq_outbox"):
        tally.start()


def test_a_row_resent_after_the_database_lost_its_deletion_is_handled_once(
    cluster: Cluster, topic: str, bank: Bank, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A promoted replica may not know of the shipment, so the row is shipped again."""
    caplog.set_level(logging.INFO, "tallymq")
    path, receiver = bank("lilei"), bank("hanmeimei")
    columns = "producer_group, topic, key_hash, delivery_time_ms, created_ms, message_key, record"
    old = ", ".join(f"OLD.{name}" for name in columns.split(", "))
    with contextlib.closing(sqlite3.connect(path)) as connection:
        connection.execute(
            "CREATE TRIGGER loses_it AFTER DELETE ON tallymq_outbox WHEN OLD.row_id = 1 "
            f"BEGIN INSERT INTO tallymq_outbox ({columns}) VALUES ({old}); END"
        )
    ids: list[str] = []

    def credit(message: Message, db: sqlite3.Connection) -> None:
        ids.append(message.outbox_id)
        db.execute("UPDATE account SET balance = balance + ?", (message.json(),))

    with client(cluster, path) as tally, Tally(cluster.url, inbox=f"sqlite:///{receiver}") as consuming:
        consuming.consumer(topic, group=f"g-{topic}")(credit)
        consuming.start()
        tally.start()
        runtime = tally._host._runtime
        assert runtime is not None
        assert runtime._outbox is not None
        # The relay must not detect recovery before the message is in the outbox.
        monkeypatch.setattr(runtime._outbox, "mark_available", lambda *_: None)
        runtime._outbox.mark_unavailable(Unavailable("It was away."))
        assert spend(tally, path, topic, 100) is DeliveryPath.OUTBOX
        wait_for("the outbox empty", lambda: ask(path, ROWS) == [(0,)], FOR_EVER_S)
        wait_for("the second one", lambda: len(ids) > 1 or "was done before" in caplog.text, FOR_EVER_S)
    assert (balance(receiver), [len(each) for each in ids]) == (1_100, [32])
