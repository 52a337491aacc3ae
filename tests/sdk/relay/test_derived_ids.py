"""A row that names its cause gets the id that a library would give its message."""

import json

from tallymq._base.records import outgoing
from tallymq._inbox.causes import Cause
from tallymq.proto.derived_ids import cause_text
from tallymq.proto.headers import DERIVED_HEADER, derived_id, first_copy_time_ms, header_of, outbox_id
from tallymq.proto.messaging_pb2 import Record
from tests.support.sdk.relay import every_dialect

CAUSE = cause_text("shop", "a" * 32, 17)


def take(db, *values):
    headers = [json.dumps({DERIVED_HEADER: each}) for each in values]
    db.do(*(f"INSERT INTO tallymq_messages (topic, tag, headers) VALUES ('t', 'paid', '{each}')" for each in headers))
    db.take()


@every_dialect
def test_each_run_of_a_handler_gives_its_rows_the_ids_of_a_library(db):
    cause = Cause("shop", "a" * 32)
    records = [Record.FromString(cause.identified(outgoing("t", "", tag="paid")).record) for _ in range(2)]
    for _ in range(2):
        take(db, f"{CAUSE}:1", f"{CAUSE}:2")
    assert [outbox_id(*each) for each in db.outbox()] == [derived_id("t", each) for each in records] * 2
    assert {first_copy_time_ms(*each) for each in db.outbox()} == {17}


def test_a_copied_header_and_an_empty_cause_give_no_id(db):
    take(db, "b" * 48, ":1")
    assert [header_of(record, DERIVED_HEADER) for _, record in db.outbox()] == ["", ""]


def test_a_missing_or_repeated_number_rejects_the_row(db):
    take(db, CAUSE, f"{CAUSE}:1", f"{CAUSE}:1")
    (missing,), (repeated,) = db.ask("SELECT reason FROM tallymq_rejected ORDER BY id")
    assert ("a number from 1" in missing, "an unused number" in repeated, len(db.outbox())) == (True, True, 1)
