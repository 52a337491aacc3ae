"""On a key-ordered topic, a key's later rows wait behind a rejected one, and other keys go on."""

import contextlib
import itertools
from collections.abc import Callable, Generator
from dataclasses import replace

import pytest

from tallymq import Tally
from tallymq._base.records import RECORD_BYTES_MAX, outgoing
from tallymq._db.steps import Statement
from tallymq._outbox import leases, reading
from tallymq._outbox import rows as outbox
from tallymq._relay import moving, status
from tallymq._relay.database import Database
from tallymq._relay.holding import free_positions
from tallymq._relay.intake import Intake
from tallymq._relay.layout import layout_of
from tallymq._relay.table import table_of
from tests.support.sdk.relay import GROUP, INSERT, Db, every_dialect
from tests.support.waiting import wait_for

ORDERED = ["t"]
WITH_HEADERS = "INSERT INTO tallymq_messages (topic, message_key, body, headers) VALUES "


def drain(db: Db) -> bytes:
    """Move all rows that may be moved, and return the outbox's bodies."""
    layout = db.run(layout_of(db.dialect, table_of()))
    while (batch := db.run(moving.read(layout, GROUP, ORDERED))).rows:
        free = free_positions(batch.rows, batch.encoded(), ORDERED)
        assert db.move(replace(batch, rows=[batch.rows[at] for at in free]))
    return b" ".join(db.bodies())


@every_dialect
def test_rows_wait_in_the_source_until_the_rejected_ones_before_them_are_sent(db: Db) -> None:
    db.do(WITH_HEADERS + "('t', 'k', '1', 'bad'), ('t', 'k', '2', 'bad'), ('loose', 'k', '', 'bad')")
    db.take()
    db.do(INSERT + "('t', 'k', '3'), ('t', 'K', 'other'), ('loose', 'k', 'loose')")
    for body, expected in (("2", b"other loose"), ("1", b"other loose 1 2 3")):
        db.do(f"UPDATE tallymq_rejected SET headers = NULL WHERE body = '{body}'")
        db.run(status.retry(db.dialect, table_of(), "", ()))
        assert drain(db) == expected


@pytest.mark.sample(1, rest="long")
@pytest.mark.parametrize("bad", ["'', 'bad'", f"zeroblob({RECORD_BYTES_MAX + 1}), NULL"])
def test_rows_of_the_same_batch_wait_until_the_rejected_one_is_deleted(db: Db, bad: str) -> None:
    db.do(WITH_HEADERS + f"('t', 'k', '1', NULL), ('t', 'k', {bad}), ('t', 'k', '3', NULL), ('t', 'j', 'j', NULL)")
    assert drain(db) == b"1 j"
    db.do("DELETE FROM tallymq_rejected")
    assert drain(db) == b"1 j 3"


@every_dialect
def test_a_key_that_waits_in_the_outbox_does_not_stall_its_topic(db: Db) -> None:
    db.do(INSERT + "('t', 'k', '1'), ('t', 'k', '2')")
    db.take()
    db.run(outbox.set_aside(db.dialect, [1], "PERMISSION_DENIED"))
    db.do("UPDATE tallymq_outbox SET created_ms = 1", INSERT + "('t', 'j', 'j')")
    assert drain(db) == b"1 2 j"
    assert [row.outgoing.key for row in db.run(leases.acquire(db.dialect, GROUP, "me", (), ORDERED)).rows] == [b"j"]


@pytest.mark.long
@pytest.mark.parametrize("way", ["mode", "fallback"])
@pytest.mark.parametrize(("on_rejected", "expected"), [("wait", [b"1", b"2"]), ("skip", [b"2", b"1"])])
def test_a_new_client_waits_for_a_rejected_row_unless_told_to_skip(
    db: Db, memory_broker, way, on_rejected, expected
) -> None:
    memory_broker.create_topic("t", 1, order="key")
    db.do(INSERT + "('t', 'k', '1')")
    db.take()
    db.run(outbox.set_aside(db.dialect, [1], "UNKNOWN_TOPIC"))
    with Tally(memory_broker.url, group=GROUP, checker=db.url, on_rejected=on_rejected, **{way: "outbox"}) as tally:
        with contextlib.closing(db.connect()) as connection, tally.transaction(connection) as tx:
            tx.publish("t", "2", key="k")
            tx.publish("t", "other", key="j")
        wait_for("the other key", lambda: any(each.key == "j" for each in memory_broker.messages("t")))
        db.run(status.retry(db.dialect, table_of(), GROUP, ()))
        wait_for("all messages", lambda: len(memory_broker.messages("t")) == 3)
    assert [each.body for each in memory_broker.messages("t") if each.key == "k"] == expected


def interrupted(steps: Generator, position: int, interruption: Callable[[], object]) -> Generator:
    """Run steps, and call `interruption` before the statement at this position. Return None if there is none."""
    rows = None
    for current in itertools.count():
        try:
            statement = steps.send(rows)
        except StopIteration as stop:
            return stop.value if current > position else None
        if current == position:
            interruption()
        rows = yield statement
    return None


@every_dialect
@pytest.mark.parametrize(
    ("rejected", "transaction", "held_back"),
    [(1, "", ()), (2, "", ()), (1, "", ["paused"]), (1, "a" * 32, ())],
    ids=["first", "second", "by-topic", "half-message"],
)
def test_a_retry_during_a_read_lets_no_row_pass(db: Db, rejected: int, transaction: str, held_back: list[str]) -> None:
    db.run(outbox.defer(GROUP, [outgoing("t", b"", key="k")] * 3))
    reject = f"UPDATE tallymq_outbox SET refusal = 'ANY', txn_id = '{transaction}' WHERE row_id = {rejected}"

    def retry() -> None:
        db.run(status.retry(db.dialect, table_of(), GROUP, ()))

    for position in itertools.count():
        db.do(reject)
        rows = db.run(interrupted(reading.oldest(db.dialect, GROUP, held_back, ORDERED), position, retry))
        if rows is None:
            break
        assert [row.number for row in rows] == [1, 2, 3][: len(rows)]
    assert position > 1


def rejected_row() -> Generator:
    """Leave a row as another relay does while its topic is gone."""
    yield Statement("BEGIN")
    yield from outbox.defer(GROUP, [outgoing("t", b"1", key="k")])
    yield Statement("UPDATE tallymq_outbox SET refusal = 'UNKNOWN_TOPIC'")
    yield Statement("COMMIT")


def recreate_with_key_order(place) -> None:
    with Tally(place.url) as other:
        other.admin.delete_topic("t")
        other.admin.create_topic("t", queues=1, order="key")


@pytest.mark.long
@pytest.mark.parametrize("way", ["mode", "fallback"])
def test_a_client_that_knew_the_topic_without_key_order_waits_too(db: Db, memory_broker, way: str) -> None:
    memory_broker.create_topic("t", 1)
    with Tally(memory_broker.url, group=GROUP, checker=db.url, **{way: "outbox"}) as tally:
        tally.publish("t", "learns the route")
        recreate_with_key_order(memory_broker)
        db.run(rejected_row())
        with contextlib.closing(db.connect()) as connection, tally.transaction(connection) as tx:
            tx.publish("t", "2", key="k")
            tx.publish("t", "other", key="j")
        wait_for("the other key", lambda: any(each.key == "j" for each in memory_broker.messages("t")))
        db.run(status.retry(db.dialect, table_of(), GROUP, ()))
        wait_for("all messages", lambda: len(memory_broker.messages("t")) == 3)
    assert [each.body for each in memory_broker.messages("t") if each.key == "k"] == [b"1", b"2"]


@pytest.mark.long
def test_an_intake_that_knew_the_topic_without_key_order_waits_too(db: Db, memory_broker) -> None:
    memory_broker.create_topic("t", 1)
    with Tally(memory_broker.url) as tally:
        tally.publish("t", "learns the route")
        recreate_with_key_order(memory_broker)
        db.do(WITH_HEADERS + "('t', 'k', '1', 'bad'), ('t', 'k', '2', NULL), ('t', 'j', 'other', NULL)")

        async def take_all(runtime) -> None:
            background_sql = Database(db.url).background_sql()
            intake = Intake(runtime.engine, background_sql, table_of(), GROUP, lambda: None)
            while not intake.moved:
                await intake.step()
            await background_sql.close()

        tally._host.run(take_all)
    assert db.bodies() == [b"other"]
