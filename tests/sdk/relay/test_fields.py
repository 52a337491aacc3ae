"""A row's headers carry the fields of a message that have no column."""

import pytest

from tallymq._relay.encoding import encode_rows
from tallymq.proto.messaging_pb2 import Record


def encoded(headers):
    (result,) = encode_rows("tallymq_messages", [(1, {"topic": b"orders", "headers": headers.encode()})])
    return result


def test_search_keys_and_the_priority_become_fields_and_no_headers():
    record = Record.FromString(encoded('{"tallymq-keys": ["17", "韩"], "tallymq-priority": 9, "a": "b"}').record)
    assert list(record.keys) == ["17", "韩"]
    assert record.priority == 9
    assert [header.name for header in record.headers] == ["a", "tallymq-outbox"]


@pytest.mark.parametrize(
    ("headers", "reason"),
    [
        ('{"tallymq-keys": "order"}', "tallymq-keys is not a JSON array of strings"),
        ('{"tallymq-keys": [17]}', "tallymq-keys is not a JSON array of strings"),
        ('{"tallymq-keys": [""]}', "keys"),
        ('{"tallymq-priority": "high"}', "tallymq-priority is not a whole number"),
        ('{"tallymq-priority": 10}', "Priority is 0 to 9"),
    ],
)
def test_a_row_with_a_wrong_field_is_rejected(headers, reason):
    assert reason in encoded(headers).reason
