"""Frames: `i32 length of the rest | u8 encoding | u24 header length | header | body`, with a JSON or binary header."""

import struct
from collections.abc import Callable, Mapping

import msgspec

from tallymq.proto.broker_logic.batches import RECORD_BYTES_MAX

JSON, BINARY = 0, 1
IS_REPLY, IS_ONE_WAY = 1, 2
HEADER_BYTES_MAX = 64 << 10
BODY_BYTES_MAX = RECORD_BYTES_MAX + (64 << 10)
"""The clients' own default limit."""
SMALL_BODY_BYTES = 64 << 10
FIELDS_MAX = 64
VERSION = 400
"""The broker version that clients see. Java refuses SQL filters below that of 4.1."""
GO, CPP = "GO", "CPP"

_PREFIX = struct.Struct(">II")
_FIXED = struct.Struct(">hBhiiI")
_SHORT, _INT = struct.Struct(">H"), struct.Struct(">I")
_GO_NUMBER = 9


class Violation(Exception):
    """The bytes are not a frame, or exceed a limit. The connection cannot go on."""


class Header(msgspec.Struct, rename={"fields": "extFields"}):
    """A frame's header. `opaque` matches a reply to its request."""

    code: int
    language: str = ""
    version: int = 0
    opaque: int = 0
    flag: int = 0
    remark: str | None = None
    fields: dict[str, str] | None = None


class Frame(msgspec.Struct):
    """A received frame. Its `body` is None if that was discarded unread."""

    header: Header
    encoding: int
    body: bytes | None


class _LooseHeader(Header, rename={"fields": "extFields"}):
    """The C++ client writes some fields as numbers."""

    fields: dict[str, str | int | bool | None] | None = None  # type: ignore[assignment]


_strict_header, _loose_header = msgspec.json.Decoder(Header), msgspec.json.Decoder(_LooseHeader)


class Decoder:
    """Splits the bytes in `buffer` into frames.

    `accepts(header, size)` decides whether a body above `SMALL_BODY_BYTES` is collected. If not, its frame is returned
    without it, and the body is discarded as it arrives.
    """

    def __init__(self, accepts: Callable[[Header, int], bool]) -> None:
        self.buffer = bytearray()
        self._accepts = accepts
        self._begun: tuple[Header, int, int] | None = None
        """The header, encoding and body size of the frame whose body is being collected."""
        self._skipped = 0

    @property
    def is_within_frame(self) -> bool:
        """Whether a frame has begun to arrive, once `decode` has returned None."""
        return bool(self.buffer or self._begun or self._skipped)

    def decode(self) -> Frame | None:
        """Remove and return the next frame, or None if it is incomplete. Raises Violation."""
        buffer = self.buffer
        if self._skipped:
            gone = min(self._skipped, len(buffer))
            self._skipped -= gone
            del buffer[:gone]
        if self._begun is None:
            if (begun := self._header()) is None:
                return None
            header, encoding, size = begun
            if size > SMALL_BODY_BYTES and not self._accepts(header, size):
                self._skipped = size
                return Frame(header, encoding, None)
            self._begun = begun
        header, encoding, size = self._begun
        if len(buffer) < size:
            return None
        body, self._begun = bytes(buffer[:size]), None
        del buffer[:size]
        return Frame(header, encoding, body)

    def _header(self) -> tuple[Header, int, int] | None:
        buffer = self.buffer
        if len(buffer) < _PREFIX.size:
            return None
        length, described = _PREFIX.unpack_from(buffer)
        encoding, header_bytes = described >> 24, described & 0xFFFFFF
        size, end = length - _INT.size - header_bytes, _PREFIX.size + header_bytes
        if encoding > BINARY or size < 0:
            raise Violation("it does not begin like a frame")
        if header_bytes > HEADER_BYTES_MAX or size > BODY_BYTES_MAX:
            raise Violation(f"a header of {header_bytes} and a body of {size} bytes exceed the limits")
        if len(buffer) < end:
            return None
        raw = bytes(buffer[_PREFIX.size : end])
        del buffer[:end]
        try:
            header = _json_header(raw) if encoding == JSON else _binary_header(raw)
        except ValueError, struct.error, RecursionError:
            raise Violation("its header cannot be decoded") from None
        if len(header.fields or ()) > FIELDS_MAX or not -(1 << 31) <= header.opaque < 1 << 31:
            raise Violation("its header has too many fields, or a number that is too large")
        return header, encoding, size


def _json_header(raw: bytes) -> Header:
    try:
        return _strict_header.decode(raw)
    except msgspec.ValidationError:
        loose = _loose_header.decode(raw)
    given = [(name, value) for name, value in (loose.fields or {}).items() if value is not None]
    fields = {name: value if isinstance(value, str) else str(value).lower() for name, value in given}
    return Header(loose.code, loose.language, loose.version, loose.opaque, loose.flag, loose.remark, fields)


def _binary_header(raw: bytes) -> Header:
    code, language, version, opaque, flag, remark_bytes = _FIXED.unpack_from(raw)
    at = _FIXED.size + remark_bytes + _INT.size
    if at + _INT.unpack_from(raw, at - _INT.size)[0] != len(raw):
        raise ValueError("the fields do not end with the header")
    fields: dict[str, str] = {}
    for _ in range(FIELDS_MAX):
        if at >= len(raw):
            break
        name_end = at + _SHORT.size + _SHORT.unpack_from(raw, at)[0]
        end = name_end + _INT.size + _INT.unpack_from(raw, name_end)[0]
        fields[raw[at + _SHORT.size : name_end].decode()] = raw[name_end + _INT.size : end].decode()
        at = end
    if at != len(raw):
        raise ValueError("the last field does not end with the header")
    remark = raw[_FIXED.size : _FIXED.size + remark_bytes].decode()
    return Header(code, GO if language == _GO_NUMBER else "", version, opaque, flag, remark, fields)


def encode(
    encoding: int, code: int, opaque: int, flag: int, fields: Mapping[str, str], body: bytes = b"", remark: str = ""
) -> bytes:
    """Return a frame."""
    if encoding == JSON:
        header = msgspec.json.encode(Header(code, "JAVA", VERSION, opaque, flag, remark or None, dict(fields)))
    else:
        pairs = ((name.encode(), value.encode()) for name, value in fields.items())
        packed = b"".join([_SHORT.pack(len(name)) + name + _INT.pack(len(value)) + value for name, value in pairs])
        text = remark.encode()
        header = _FIXED.pack(code, 0, VERSION, opaque, flag, len(text)) + text + _INT.pack(len(packed)) + packed
    return b"".join((_PREFIX.pack(_INT.size + len(header) + len(body), encoding << 24 | len(header)), header, body))
