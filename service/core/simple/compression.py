"""Decompresses bodies for the clients of other protocols."""

from collections.abc import Sequence
from contextlib import suppress
from itertools import accumulate

from msgspec.structs import replace

from tallymq._base.compression import NAMES, plain_body
from tallymq.exceptions import DecodeError
from tallymq.proto import messaging_pb2
from tallymq.proto.broker_logic.batches import RECORD_BYTES_MAX
from tallymq.service.core.simple.model import Received, StoredMessage

_COMPRESSIONS = {name: number for number, name in NAMES.items()}
_TEXT_OVERHEAD_BYTES = 4
"""The field tag and the length that precede a text on the wire."""


def decompressed(stored: StoredMessage) -> bytes | None:
    """Return the original of a body that the SDK compressed, or None if it is damaged or too large for the clients."""
    size = stored.extras.plain_bytes
    if size <= RECORD_BYTES_MAX:
        record = messaging_pb2.Record(body=stored.body, compression=_COMPRESSIONS[stored.compression], plain_bytes=size)
        with suppress(DecodeError):
            return plain_body(record)
    return None


def with_plain_body(message: Received) -> Received:
    """Return a message with its body decompressed. A body that is damaged or too large stays as it was stored."""
    body = decompressed(message) if message.compression else None
    return message if body is None else replace(message, body=body, compression="")


def count_fitting(messages: Sequence[Received], bytes_max: int) -> int:
    """Return how many of the first messages fit `bytes_max` after `with_plain_body`. The very first always fits."""
    if not any(each.compression for each in messages):
        return len(messages)
    running_totals = accumulate(map(_size_in_reply, messages))
    fitting = [total for total in running_totals if total <= bytes_max]
    return max(len(fitting), 1)


def _size_in_reply(message: Received) -> int:
    plain_bytes = message.extras.plain_bytes
    is_expanded = message.compression and plain_bytes <= RECORD_BYTES_MAX
    texts = (message.key, message.tag, *message.headers, *message.headers.values())
    body_bytes = max(len(message.body), plain_bytes if is_expanded else 0)
    return body_bytes + sum([len(text.encode()) + _TEXT_OVERHEAD_BYTES for text in texts])
