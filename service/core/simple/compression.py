"""Decompresses bodies for the clients of other protocols."""

from __future__ import annotations

from contextlib import suppress

from tallymq._base.compression import NAMES, plain_body
from tallymq.exceptions import DecodeError
from tallymq.proto import messaging_pb2
from tallymq.proto.broker_logic.batches import RECORD_BYTES_MAX
from tallymq.service.core.simple.model import StoredMessage

_COMPRESSIONS = {name: number for number, name in NAMES.items()}


def decompressed(stored: StoredMessage) -> bytes | None:
    """Return the original of a body that the SDK compressed, or None if it is damaged or too large for the clients."""
    size = stored.extras.plain_bytes
    if size <= RECORD_BYTES_MAX:
        record = messaging_pb2.Record(body=stored.body, compression=_COMPRESSIONS[stored.compression], plain_bytes=size)
        with suppress(DecodeError):
            return plain_body(record)
    return None
