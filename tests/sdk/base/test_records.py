"""The client rejects an invalid record before batching it with others."""

import sqlite3
from contextlib import closing
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from tallymq import Tally, exceptions
from tallymq._base.records import outgoing
from tallymq.proto import messaging_pb2

BAD = {
    "KeyTooLong": {"key": "k" * 1_025},
    "TagTooLong": {"tag": "t" * 256},
    "IllegalSearchKeys": {"keys": ["k"] * 17},
    "TooManyHeaders": {"headers": {f"h{number}": "" for number in range(129)}},
    "IllegalHeaderName": {"headers": {"": "x"}},
    "HeadersTooLarge": {"headers": {"h": b"x" * 32_768}},
    "IllegalRecord": {"priority": 10},
    "DeliveryTimeTooFar": {"deliver_at": datetime.now(UTC) + timedelta(days=367)},
}


@pytest.mark.parametrize("name", BAD)
def test_a_bad_record_is_refused_by_the_services_own_name(name: str) -> None:
    with pytest.raises(getattr(exceptions, name)):
        outgoing("t", b"", **BAD[name])


@pytest.mark.parametrize("topic", ["", "a b", "a/b/c", "/a", "é", "x" * 256])
def test_a_bad_topic_name_is_refused(topic: str) -> None:
    with pytest.raises(exceptions.IllegalName):
        outgoing(topic, b"")


def test_a_body_too_large_for_a_batch_is_refused() -> None:
    with pytest.raises(exceptions.BatchTooLarge):
        outgoing("t", b"x" * 4_128_768)


@pytest.mark.parametrize(
    ("body", "encoded", "content_type"),
    [
        (b"\x00\xff", b"\x00\xff", None),
        ("é", "é".encode(), b"text/plain; charset=utf-8"),
        ({"a": [1, None, "é"]}, '{"a":[1,null,"é"]}'.encode(), b"application/json"),
    ],
)
def test_a_body_is_bytes_text_or_json(body: object, encoded: bytes, content_type: bytes | None) -> None:
    record = messaging_pb2.Record.FromString(outgoing("t", body).record)
    assert record.body == encoded
    assert {header.name: header.value for header in record.headers}.get("content-type") == content_type
    assert record.born_time_ms > 0


@pytest.mark.parametrize("body", [object(), float("nan"), {"a": {1, 2}}])
def test_what_json_cannot_hold_is_a_type_error(body: object) -> None:
    with pytest.raises(TypeError):
        outgoing("t", body)


def test_a_time_without_zone_is_refused() -> None:
    with pytest.raises(ValueError, match="aware"):
        outgoing("t", b"", deliver_at=datetime.now())  # noqa: DTZ005 - that is the mistake


@pytest.mark.parametrize(
    ("options", "says"),
    [
        ({"key": 7}, r"A key .* int: write str\(\.\.\.\)"),
        ({"headers": {"order": 7}}, r"Header 'order' .* int: write str\(\.\.\.\)"),
        ({"headers": {7: "order"}}, r"A header's name .* int"),
        ({"keys": "abc"}, r"write keys=\['abc'\]"),
        ({"keys": [7]}, r"Each of keys .* int"),
        ({"tag": 7}, r"A tag .* int"),
    ],
    ids=["key", "header", "name of a header", "keys", "one of keys", "tag"],
)
def test_a_non_string_value_is_rejected_instead_of_converted(options: dict[str, object], says: str) -> None:
    with pytest.raises(TypeError, match=says):
        outgoing("t", b"", **options)


def test_a_misspelt_option_is_named_with_the_valid_ones(tmp_path: Path) -> None:
    says = "^Unknown argument 'hedaers'.* key, tag, keys, headers, priority, deliver_at, delay.$"
    path = tmp_path / "bank.db"
    with Tally("memory://", service="bank", database=f"sqlite:///{path}") as tally:
        tally.migrate()

        def publish_in_block(*arguments, **options):
            with closing(sqlite3.connect(path)) as db, tally.transaction(db) as tx:
                tx.publish(*arguments, **options)

        for send in (tally.publish, tally.prepare, publish_in_block):
            with pytest.raises(TypeError, match=says):
                send("t", "x", hedaers={})
            with pytest.raises(TypeError, match="Unknown argument 'compression'"):
                send("t", "x", compression="zstd")


def test_cancelling_a_receipt_advises_its_id(memory_broker) -> None:
    with Tally(memory_broker.url) as tally, pytest.raises(TypeError, match=r"write receipt\.id"):
        tally.cancel(tally.publish("t", 1))
