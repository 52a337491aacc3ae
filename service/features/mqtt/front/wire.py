"""MQTT's data types and properties (sections 1.5 and 2.2.2 of MQTT 5). Bad input raises Violation."""

import re
from collections.abc import Callable, Container, Iterable
from enum import IntEnum
from functools import partial
from typing import Any

from tallymq.service.features.mqtt.front.reasons import Reason, Violation

USER_PROPERTIES_MAX = 256

_NONCHARACTERS = "".join([chr(plane << 16 | last) for plane in range(17) for last in (0xFFFE, 0xFFFF)])
_DISALLOWED = re.compile(f"[\x00-\x1f\x7f-\x9f\ufdd0-\ufdef{_NONCHARACTERS}]")
"""A receiver may disconnect on these, so a message with one could lock its subscribers out."""


class Property(IntEnum):
    """The properties that the server reads or writes."""

    PAYLOAD_FORMAT = 0x01
    MESSAGE_EXPIRY = 0x02
    CONTENT_TYPE = 0x03
    RESPONSE_TOPIC = 0x08
    CORRELATION_DATA = 0x09
    SUBSCRIPTION_ID = 0x0B
    SESSION_EXPIRY = 0x11
    ASSIGNED_CLIENT_ID = 0x12
    AUTHENTICATION_METHOD = 0x15
    AUTHENTICATION_DATA = 0x16
    REQUEST_PROBLEM_INFORMATION = 0x17
    WILL_DELAY = 0x18
    REQUEST_RESPONSE_INFORMATION = 0x19
    REASON_STRING = 0x1F
    RECEIVE_MAXIMUM = 0x21
    TOPIC_ALIAS_MAXIMUM = 0x22
    TOPIC_ALIAS = 0x23
    USER = 0x26
    MAXIMUM_PACKET_SIZE = 0x27


Properties = dict[Property, Any]
"""As decoded. The value of `USER` is a list of pairs."""
PropertyList = list[tuple[Property, Any]]
"""To encode. A property may repeat."""


class Cursor:
    """Reads the fields of a packet in order."""

    __slots__ = ("_at", "_data")

    def __init__(self, data: bytes) -> None:
        self._data = data
        self._at = 0

    @property
    def left(self) -> int:
        """The number of unread bytes."""
        return len(self._data) - self._at

    def take(self, count: int) -> bytes:
        """Read so many bytes."""
        start, self._at = self._at, self._at + count
        if self._at > len(self._data):
            raise Violation("the packet ends within a field")
        return self._data[start : self._at]

    def integer(self, width: int) -> int:
        """Read an integer of so many bytes."""
        return int.from_bytes(self.take(width), "big")

    def varint(self) -> int:
        """Read a variable byte integer."""
        found = varint_at(self._data, self._at)
        if found is None:
            raise Violation("the packet ends within a field")
        value, self._at = found
        return value

    def binary(self) -> bytes:
        """Read bytes that follow their length."""
        return self.take(self.integer(2))

    def text(self) -> str:
        """Read a string."""
        try:
            found = self.binary().decode()
        except UnicodeDecodeError:
            raise Violation("a string is not UTF-8") from None
        if _DISALLOWED.search(found):
            raise Violation("a string has a control character or a noncharacter")
        return found

    def properties(self, allowed: Container[int]) -> Properties:
        """Read user properties and the `allowed` ones."""
        inner = Cursor(self.take(self.varint()))
        found: Properties = {}
        while inner.left:
            number = inner.integer(1)
            if number != Property.USER and number not in allowed:
                raise Violation(f"property {number} is not allowed in this packet")
            name = Property(number)
            value = _TYPES[name][0](inner)
            if name is Property.USER:
                found.setdefault(name, []).append(value)
                if len(found[name]) > USER_PROPERTIES_MAX:
                    raise Violation(f"more than {USER_PROPERTIES_MAX} user properties", Reason.QUOTA_EXCEEDED)
            elif name in found or (name in _NONZERO and not value) or (_TYPES[name] is _FLAG and value > 1):
                raise Violation(f"{name.name} is repeated or out of range", Reason.PROTOCOL_ERROR)
            else:
                found[name] = value
        return found


def varint_at(data: bytes | bytearray, start: int) -> tuple[int, int] | None:
    """Return a variable byte integer and where it ends, or None if it is incomplete."""
    value = 0
    for count, byte in enumerate(data[start : start + 4]):
        value |= (byte & 0x7F) << 7 * count
        if byte < 0x80:
            return value, start + count + 1
    if len(data) >= start + 4:
        raise Violation("a length has more than four bytes")
    return None


def varint(value: int) -> bytes:
    """Encode a variable byte integer."""
    return bytes((value,)) if value < 0x80 else bytes((value & 0x7F | 0x80,)) + varint(value >> 7)


def binary(value: bytes) -> bytes:
    """Encode bytes after their length."""
    return len(value).to_bytes(2, "big") + value


def text(value: str) -> bytes:
    """Encode a string. Characters that MQTT disallows, which other protocols can store, become "?"."""
    return binary(_DISALLOWED.sub("?", value).encode())


def properties(given: Iterable[tuple[Property, Any]]) -> bytes:
    """Encode properties after their length."""
    encoded = b"".join([bytes((name,)) + _TYPES[name][1](value) for name, value in given])
    return varint(len(encoded)) + encoded


_Type = tuple[Callable[[Cursor], Any], Callable[[Any], bytes]]


def _integer(width: int) -> _Type:
    return partial(Cursor.integer, width=width), partial(int.to_bytes, length=width, byteorder="big")


_FLAG, _TEXT, _BINARY = _integer(1), (Cursor.text, text), (Cursor.binary, binary)
_TYPES: dict[Property, _Type] = {
    Property.PAYLOAD_FORMAT: _FLAG,
    Property.MESSAGE_EXPIRY: _integer(4),
    Property.CONTENT_TYPE: _TEXT,
    Property.RESPONSE_TOPIC: _TEXT,
    Property.CORRELATION_DATA: _BINARY,
    Property.SUBSCRIPTION_ID: (Cursor.varint, varint),
    Property.SESSION_EXPIRY: _integer(4),
    Property.ASSIGNED_CLIENT_ID: _TEXT,
    Property.AUTHENTICATION_METHOD: _TEXT,
    Property.AUTHENTICATION_DATA: _BINARY,
    Property.REQUEST_PROBLEM_INFORMATION: _FLAG,
    Property.WILL_DELAY: _integer(4),
    Property.REQUEST_RESPONSE_INFORMATION: _FLAG,
    Property.REASON_STRING: _TEXT,
    Property.RECEIVE_MAXIMUM: _integer(2),
    Property.TOPIC_ALIAS_MAXIMUM: _integer(2),
    Property.TOPIC_ALIAS: _integer(2),
    Property.USER: (lambda cursor: (cursor.text(), cursor.text()), lambda pair: text(pair[0]) + text(pair[1])),
    Property.MAXIMUM_PACKET_SIZE: _integer(4),
}
_NONZERO = (Property.SUBSCRIPTION_ID, Property.RECEIVE_MAXIMUM, Property.MAXIMUM_PACKET_SIZE)
