"""The light transport's names and framing. clients/native-protocol.md describes the protocol."""

import struct

PROTOCOL = "tallymq-light/1"
"""The value of the HTTP header `Upgrade`."""
TICKET_KEY = "tallymq-ticket"
"""The HTTP header that returns `LightOffer.ticket`."""
PRODUCE_PATH = "/tallymq.v1.Messaging/Produce"

DATA = 0
"""The kind of a message that holds one request or reply of the stream."""
END = 1
"""The kind of a side's last message. The node's holds a `Refusal` if the stream has failed."""
HEARTBEAT = 2
"""The kind of an empty message that shows that its sender is alive."""

DATA_BYTES_MAX = 8 << 20

_HEAD = struct.Struct(">I")
"""The kind in the first byte, and the payload's length in the other three."""
_LENGTH_BITS = 24
_LENGTH_MASK = (1 << _LENGTH_BITS) - 1
_BYTES_MAX_BY_KIND = {DATA: DATA_BYTES_MAX, END: 4 << 10, HEARTBEAT: 0}


class FramingError(Exception):
    """The peer sent a head that is not allowed. Nothing after it can be read."""


class TooLargeError(FramingError):
    """The peer announced more data than a message may hold."""


def encode(kind: int, payload: bytes = b"") -> bytes:
    """Return a message as it is sent. Raises TooLargeError."""
    if len(payload) > DATA_BYTES_MAX:
        raise TooLargeError(f"a message has {len(payload):,} bytes, and at most {DATA_BYTES_MAX:,} are allowed")
    return _HEAD.pack(kind << _LENGTH_BITS | len(payload)) + payload


class Decoder:
    """Splits the bytes of one direction into messages. It allocates only for bytes that have arrived."""

    def __init__(self) -> None:
        self.buffer = bytearray()
        """What has arrived and was not taken yet. The owner appends to it."""

    def take(self) -> tuple[int, bytes] | None:
        """Return the kind and the payload of the next message, or None if it is incomplete. Raises FramingError."""
        buffer = self.buffer
        if len(buffer) < _HEAD.size:
            return None
        head = _HEAD.unpack_from(buffer)[0]
        kind = head >> _LENGTH_BITS
        length = head & _LENGTH_MASK
        if length > _BYTES_MAX_BY_KIND.get(kind, -1):
            raise _error_of(kind, length)
        end = _HEAD.size + length
        if len(buffer) < end:
            return None
        with memoryview(buffer) as view:
            payload = view[_HEAD.size : end].tobytes()
        del buffer[:end]
        return kind, payload


def _error_of(kind: int, length: int) -> FramingError:
    if kind not in _BYTES_MAX_BY_KIND:
        return FramingError(f"a message has the unknown kind {kind}")
    error = TooLargeError if kind == DATA else FramingError
    return error(f"a message has {length:,} bytes, and at most {_BYTES_MAX_BY_KIND[kind]:,} are allowed")
