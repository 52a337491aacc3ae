"""The fuzz target for what an MQTT client sends."""

from contextlib import suppress

from tallymq.service.core.errors import Refused
from tallymq.service.features.mqtt.front import wire
from tallymq.service.features.mqtt.front.messages import properties_of, publication_of
from tallymq.service.features.mqtt.front.packets import Decoder, Publish, Subscribe
from tallymq.service.features.mqtt.front.reasons import Violation
from tallymq.service.features.mqtt.front.wire import Property
from tallymq.service.features.mqtt.names import parse_filter, tree_of
from tallymq.service.features.mqtt.publisher import check_publication
from tests.service.features.mqtt.raw import connect_packet, publish_packet, subscribe_packet


def read_packets(data: bytes) -> None:
    """The packets do not depend on how the bytes arrive, and what is accepted can be delivered."""
    packets = _decoded([data])
    assert packets == _decoded([data[at : at + 7] for at in range(0, len(data), 7)])
    for packet in packets:
        with suppress(Refused):
            if isinstance(packet, Publish):
                check_publication(message := publication_of(packet, "client"))
                encoded = wire.properties(properties_of(dict(sorted(message.headers.items()))))
                delivered = wire.Cursor(encoded).properties(set(Property))
                for name in (Property.USER, Property.CORRELATION_DATA, Property.CONTENT_TYPE):
                    assert delivered.get(name) == packet.properties.get(name)
            for options in packet.wanted if isinstance(packet, Subscribe) else ():
                pattern = parse_filter(options.filter)[1]
                assert tree_of(pattern).match(pattern.replace("+", "a").replace("#", "b/c"))


def _decoded(parts: list[bytes]) -> list[object]:
    decoder, found = Decoder(), []
    try:
        for part in parts:
            decoder.buffer += part
            while (packet := decoder.decode()) is not None:
                found.append(packet)
    except Violation as violation:
        found.append(violation.reason)
    return found


def packet_seeds() -> list[bytes]:
    pairs = [(Property.USER, pair) for pair in (("b", "1"), ("a", "2"), ("mqtt-qos", ""))]
    properties = [*pairs, (Property.CORRELATION_DATA, b"\xff"), (Property.CONTENT_TYPE, "a/b")]
    return [
        connect_packet("a", expiry_s=5, will="a/b", key=("user", "secret")) + b"\xc0\0\x62\3\0\1\x92\xe0\1\4",
        connect_packet() + publish_packet("a/b", b"body", 2, retain=True, properties=properties),
        connect_packet() + subscribe_packet("$share/g/a/+/#") + b"\xa2\6\0\1\0\0\1a",
        b"\x10\x0c\0\4MQTT\4\2\0\0\0\0" + b"\x32\6\0\1a\0\1b" + b"\x82\6\0\1\0\1#\2" + b"\x40\2\0\1",
    ]
