"""Decodes a client's packets and encodes the server's, without I/O. Bad input raises Violation."""

from collections.abc import Container, Iterator, Sequence
from enum import IntEnum

from msgspec import Struct

from tallymq.service.features.mqtt.front import wire
from tallymq.service.features.mqtt.front.reasons import RETURN_CODES, Reason, Violation
from tallymq.service.features.mqtt.front.wire import Cursor, Properties, Property, PropertyList
from tallymq.service.features.mqtt.model import Delivery, Options

PACKET_BYTES_MAX = 1 << 20
CONNECT_BYTES_MAX = 128 << 10
FILTERS_MAX = 256
"""Per SUBSCRIBE or UNSUBSCRIBE."""

_MESSAGE = {
    *(Property.PAYLOAD_FORMAT, Property.MESSAGE_EXPIRY, Property.CONTENT_TYPE),
    *(Property.RESPONSE_TOPIC, Property.CORRELATION_DATA),
}
_PUBLISH, _WILL = _MESSAGE | {Property.TOPIC_ALIAS}, _MESSAGE | {Property.WILL_DELAY}
_CONNECT = {
    *(Property.SESSION_EXPIRY, Property.RECEIVE_MAXIMUM, Property.MAXIMUM_PACKET_SIZE, Property.TOPIC_ALIAS_MAXIMUM),
    *(Property.REQUEST_RESPONSE_INFORMATION, Property.REQUEST_PROBLEM_INFORMATION),
    *(Property.AUTHENTICATION_METHOD, Property.AUTHENTICATION_DATA),
}


class Kind(IntEnum):
    """The first byte of each packet. That of PUBLISH also has flags."""

    CONNECT = 0x10
    CONNACK = 0x20
    PUBLISH = 0x30
    PUBACK = 0x40
    PUBREC = 0x50
    PUBREL = 0x62
    PUBCOMP = 0x70
    SUBSCRIBE = 0x82
    SUBACK = 0x90
    UNSUBSCRIBE = 0xA2
    UNSUBACK = 0xB0
    PINGREQ = 0xC0
    PINGRESP = 0xD0
    DISCONNECT = 0xE0


class Publish(Struct, frozen=True):
    """PUBLISH, or the will in a CONNECT."""

    name: str
    packet_id: int
    properties: Properties
    payload: bytes
    qos: int
    retain: bool


class Connect(Struct, frozen=True):
    """CONNECT."""

    clean_start: bool
    keep_alive_s: int
    properties: Properties
    client_id: str
    will: Publish | None
    user: str
    password: bytes


class Ack(Struct, frozen=True):
    """PUBACK, PUBREC, PUBREL or PUBCOMP."""

    kind: int
    packet_id: int
    reason: int


class Subscribe(Struct, frozen=True):
    """SUBSCRIBE."""

    packet_id: int
    wanted: list[Options]


class Unsubscribe(Struct, frozen=True):
    """UNSUBSCRIBE."""

    packet_id: int
    filters: list[str]


class Ping(Struct, frozen=True):
    """PINGREQ."""


class Disconnect(Struct, frozen=True):
    """DISCONNECT."""

    reason: int
    expiry_s: int | None


Packet = Connect | Publish | Ack | Subscribe | Unsubscribe | Ping | Disconnect


class Decoder:
    """Decodes the bytes of one connection, which the caller appends to `buffer`. The first packet is a `Connect`."""

    def __init__(self) -> None:
        self.buffer = bytearray()
        self.is_v5 = False
        self._is_first = True

    def decode(self) -> Packet | None:
        """Remove and return the next packet, or return None if it is incomplete."""
        buffer = self.buffer
        if buffer and (buffer[0] == Kind.CONNECT) != self._is_first:
            raise Violation("CONNECT must be the first packet, and only that", Reason.PROTOCOL_ERROR)
        if (header := wire.varint_at(buffer, 1)) is None:
            return None
        length, start = header
        end, limit = start + length, CONNECT_BYTES_MAX if self._is_first else PACKET_BYTES_MAX
        if end > limit:
            raise Violation(f"the packet has {end:,} bytes, and the limit is {limit:,}", Reason.PACKET_TOO_LARGE)
        if len(buffer) < end:
            return None
        first, cursor = buffer[0], Cursor(bytes(buffer[start:end]))
        del buffer[:end]
        packet = self._packet(first, cursor)
        if cursor.left:
            raise Violation("the packet has bytes after its last field")
        return packet

    def _packet(self, first: int, cursor: Cursor) -> Packet:
        if first & 0xF0 == Kind.PUBLISH:
            return self._publish(first, cursor)
        match first:
            case Kind.PUBACK | Kind.PUBREC | Kind.PUBREL | Kind.PUBCOMP:
                return Ack(first, _packet_id(cursor), self._outcome(cursor, (Property.REASON_STRING,))[0])
            case Kind.PINGREQ:
                return Ping()
            case Kind.CONNECT:
                return self._connect(cursor)
            case Kind.SUBSCRIBE:
                packet_id, found = _packet_id(cursor), self._properties(cursor, (Property.SUBSCRIPTION_ID,))
                identifier = found.get(Property.SUBSCRIPTION_ID, 0)
                return Subscribe(packet_id, [self._options(each, cursor, identifier) for each in _filters(cursor)])
            case Kind.UNSUBSCRIBE:
                packet_id, _ = _packet_id(cursor), self._properties(cursor, ())
                return Unsubscribe(packet_id, list(_filters(cursor)))
            case Kind.DISCONNECT:
                reason, found = self._outcome(cursor, (Property.REASON_STRING, Property.SESSION_EXPIRY))
                return Disconnect(reason, found.get(Property.SESSION_EXPIRY))
        raise Violation(f"a client's packet cannot begin with {first:#04x}")

    def _properties(self, cursor: Cursor, allowed: Container[int]) -> Properties:
        return cursor.properties(allowed) if self.is_v5 else {}

    def _outcome(self, cursor: Cursor, allowed: Container[int]) -> tuple[int, Properties]:
        """Read a reason code and properties, which may both be left out."""
        reason = cursor.integer(1) if self.is_v5 and cursor.left else 0
        return reason, self._properties(cursor, allowed) if cursor.left else {}

    def _connect(self, cursor: Cursor) -> Connect:
        protocol, level = cursor.text(), cursor.integer(1)
        if protocol != "MQTT" or level not in (4, 5):
            raise Violation("only MQTT 3.1.1 and 5 are supported", Reason.UNSUPPORTED_PROTOCOL_VERSION)
        self.is_v5, self._is_first = level == 5, False
        flags, keep_alive_s = cursor.integer(1), cursor.integer(2)
        reserved, clean_start, has_will, _, _, retain, has_password, has_user = [bool(flags >> n & 1) for n in range(8)]
        qos = flags >> 3 & 3
        if (
            reserved
            or qos == 3
            or (not has_will and (qos or retain))
            or (has_password and not (has_user or self.is_v5))
        ):
            raise Violation("the flags of CONNECT are invalid")
        found, client_id, will = self._properties(cursor, _CONNECT), cursor.text(), None
        if has_will:
            of_will = self._properties(cursor, _WILL)
            will = Publish(cursor.text(), 0, of_will, cursor.binary(), qos, retain)
        user, password = cursor.text() if has_user else "", cursor.binary() if has_password else b""
        return Connect(clean_start, keep_alive_s, found, client_id, will, user, password)

    def _publish(self, first: int, cursor: Cursor) -> Publish:
        is_repeat, qos, retain = first & 8, first >> 1 & 3, bool(first & 1)
        if qos == 3 or (is_repeat and not qos):
            raise Violation("the flags of PUBLISH are invalid")
        name, packet_id, found = cursor.text(), _packet_id(cursor) if qos else 0, self._properties(cursor, _PUBLISH)
        if Property.TOPIC_ALIAS in found:
            raise Violation("topic aliases are not supported", Reason.TOPIC_ALIAS_INVALID)
        names = name + found.get(Property.RESPONSE_TOPIC, "")
        if not name or "+" in names or "#" in names:
            raise Violation("a topic name is empty or has a wildcard", Reason.TOPIC_NAME_INVALID)
        return Publish(name, packet_id, found, cursor.take(cursor.left), qos, retain)

    def _options(self, text: str, cursor: Cursor, identifier: int) -> Options:
        flags = cursor.integer(1)
        options = Options(text, flags & 3, bool(flags & 4), bool(flags & 8), flags >> 4, identifier)
        if options.qos == 3 or options.retain_handling > 2 or (flags > 2 and not self.is_v5):
            raise Violation("the options of a subscription are invalid")
        if options.no_local and text.startswith("$share/"):
            raise Violation("a shared subscription cannot have No Local", Reason.PROTOCOL_ERROR)
        return options


def _packet_id(cursor: Cursor) -> int:
    if packet_id := cursor.integer(2):
        return packet_id
    raise Violation("the packet identifier is 0", Reason.PROTOCOL_ERROR)


def _filters(cursor: Cursor) -> Iterator[str]:
    """Yield at least one filter. The caller reads what follows each."""
    for _ in range(FILTERS_MAX):
        yield cursor.text()
        if not cursor.left:
            return
    raise Violation(f"the packet has more than {FILTERS_MAX} filters", Reason.QUOTA_EXCEEDED)


class Encoder:
    """Encodes for one client, given the properties of its CONNECT. A packet that its version lacks is empty."""

    def __init__(self, is_v5: bool, asked: Properties) -> None:
        self.is_v5 = is_v5
        self.bytes_max: int = asked.get(Property.MAXIMUM_PACKET_SIZE, 1 << 28)
        self._wants_texts = bool(asked.get(Property.REQUEST_PROBLEM_INFORMATION, 1))

    def accept(self, is_resumed: bool, properties: PropertyList) -> bytes:
        """Return the CONNACK of a success."""
        return packet(Kind.CONNACK, bytes((is_resumed, 0)) + self._properties(properties))

    def reject(self, reason: Reason, text: str) -> bytes:
        """Return the CONNACK of a failure."""
        code = reason if self.is_v5 else RETURN_CODES.get(reason)
        return b"" if code is None else self._explained(Kind.CONNACK, bytes((0, code)), text)

    def disconnect(self, reason: Reason, text: str) -> bytes:
        """Return DISCONNECT."""
        return self._explained(Kind.DISCONNECT, bytes((reason,)), text) if self.is_v5 else b""

    def publish(
        self, delivery: Delivery, name: str, properties: PropertyList, payload: bytes, is_repeat: bool
    ) -> bytes:
        """Return PUBLISH."""
        packet_id = delivery.packet_id.to_bytes(2, "big") if delivery.qos else b""
        first = Kind.PUBLISH | is_repeat << 3 | delivery.qos << 1 | delivery.retain
        return packet(first, wire.text(name) + packet_id + self._properties(properties) + payload)

    def ack(self, kind: Kind, packet_id: int, reason: int = 0, text: str = "") -> bytes:
        """Return PUBACK, PUBREC, PUBREL or PUBCOMP."""
        head = packet_id.to_bytes(2, "big")
        if reason and self.is_v5:
            return self._explained(kind, head + bytes((reason,)), text if self._wants_texts else "")
        return packet(kind, head)

    def results(self, kind: Kind, packet_id: int, reasons: Sequence[int], text: str = "") -> bytes:
        """Return SUBACK or UNSUBACK."""
        if not self.is_v5:
            reasons = [min(each, Reason.UNSPECIFIED_ERROR) for each in reasons] if kind is Kind.SUBACK else []
        return self._explained(kind, packet_id.to_bytes(2, "big"), text if self._wants_texts else "", bytes(reasons))

    def _explained(self, kind: Kind, head: bytes, text: str, tail: bytes = b"") -> bytes:
        """Return a packet with a reason string, if that fits the client's limit."""
        whole = packet(kind, head + self._properties([(Property.REASON_STRING, text)] if text else []) + tail)
        return self._explained(kind, head, "", tail) if text and len(whole) > self.bytes_max else whole

    def _properties(self, given: PropertyList) -> bytes:
        return wire.properties(given) if self.is_v5 else b""


def packet(first: int, body: bytes = b"") -> bytes:
    """Return a packet with its fixed header."""
    return bytes((first,)) + wire.varint(len(body)) + body
