"""The time that a handler's messages get if it may have run before."""

from tallymq.proto.derived_ids import Derivation, cause_text, derivation_of
from tallymq.proto.headers import repair_time_ms, rerun_time_ms
from tallymq.proto.messaging_pb2 import Delivery, Record


def test_a_delayed_message_adds_its_delay():
    record = Record(born_time_ms=5_000)
    derivation = derivation_of(f"{cause_text('g', 'a' * 32, 0, rerun_ms=1_000)}:1", "derived_from")

    derivation.add_headers("t", record, delivery_time_ms=65_000)

    assert record.first_copy_time_ms == 61_000
    assert not repair_time_ms("t", record)


def test_the_time_of_an_outbox_row_passes_only_to_the_next_handlers_messages():
    of_handler = Record()
    rerun_ms = rerun_time_ms(Delivery(), Record(first_copy_time_ms=1_000))

    Derivation(("g", "a" * 32), 1, 0, rerun_ms).add_headers("t", of_handler, 0)

    assert of_handler.first_copy_time_ms == 1_000
    assert rerun_time_ms(Delivery(), of_handler) == 0


def test_a_resend_passes_no_time_on():
    assert rerun_time_ms(Delivery(), Record(first_copy_time_ms=1_000, may_be_lost=True)) == 0
