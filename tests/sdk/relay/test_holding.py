"""On a key-ordered topic, a key's later rows wait behind a rejected one, and other keys go on."""

import contextlib
from dataclasses import replace

import pytest

from tallymq import Tally
from tallymq._base.records import RECORD_BYTES_MAX
from tallymq._outbox import leases
from tallymq._outbox import rows as outbox
from tallymq.relay import moving, status
from tallymq.relay.holding import free_positions
from tallymq.relay.layout import layout_of
from tallymq.relay.table import table_of
from tests.sdk.relay.conftest import GROUP, INSERT, Db, every_dialect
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
    assert [row.outgoing.key for row in db.run(leases.claim(db.dialect, GROUP, "me", (), ORDERED)).rows] == [b"j"]


@pytest.mark.long
@pytest.mark.parametrize("way", ["mode", "fallback"])
@pytest.mark.parametrize(("on_rejected", "expected"), [("wait", [b"1", b"2"]), ("skip", [b"2", b"1"])])
def test_a_new_client_waits_for_a_rejected_row_unless_told_to_skip(db: Db, place, way, on_rejected, expected) -> None:
    place.create_topic("t", 1, order="key")
    db.do(INSERT + "('t', 'k', '1')")
    db.take()
    db.run(outbox.set_aside(db.dialect, [1], "UNKNOWN_TOPIC"))
    with Tally(place.url, group=GROUP, checker=db.url, on_rejected=on_rejected, **{way: "outbox"}) as tally:
        with contextlib.closing(db.connect()) as connection, tally.transaction(connection) as tx:
            tx.publish("t", "2", key="k")
            tx.publish("t", "other", key="j")
        wait_for("the other key", lambda: any(each.key == "j" for each in place.messages("t")))
        db.run(status.retry(db.dialect, table_of(), GROUP, ()))
        wait_for("all messages", lambda: len(place.messages("t")) == 3)
    assert [each.body for each in place.messages("t") if each.key == "k"] == expected
