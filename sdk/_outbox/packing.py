"""The stored format of `tallymq_sent.messages`: several outbox rows of one topic in one value.

The value is a version byte, and then each row: a header, its key and its record. Nothing is compressed or escaped, so
SQL can find the values that hold a key.
"""

import struct
from collections.abc import Iterable

from tallymq._base.records import Outgoing
from tallymq._outbox.rows import Row
from tallymq.exceptions import ConfigurationError

_VERSION = b"\x01"
_HEADER = struct.Struct(">qqII")
"""The row's id, its delivery time, and the lengths of its key and its record."""


def pack(rows: Iterable[Row]) -> bytes:
    """Return the value that holds these rows."""
    parts = [_VERSION]
    for row in rows:
        message = row.outgoing
        header = _HEADER.pack(row.number, message.delivery_time_ms, len(message.key), len(message.record))
        parts += (header, message.key, message.record)
    return b"".join(parts)


def unpack(topic: str, value: bytes) -> list[Row]:
    """Return the rows of a value. Raises ConfigurationError for the format of a later release."""
    if not value.startswith(_VERSION):
        raise ConfigurationError("tallymq_sent has a row in an unknown format.", hint="Upgrade this client or relay.")
    rows = []
    end = len(_VERSION)
    while end < len(value):
        number, delivery_time_ms, key_size, record_size = _HEADER.unpack_from(value, end)
        key_start = end + _HEADER.size
        record_start = key_start + key_size
        end = record_start + record_size
        rows.append(
            Row(number, Outgoing(topic, value[key_start:record_start], value[record_start:end], delivery_time_ms))
        )
    return rows
