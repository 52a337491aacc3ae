"""Packets, topic names and filters."""

import pytest

from tallymq.service.core.errors import Error, Refused
from tallymq.service.features.mqtt.front.messages import properties_of
from tallymq.service.features.mqtt.front.packets import Decoder
from tallymq.service.features.mqtt.front.reasons import Reason, Violation, for_ending
from tallymq.service.features.mqtt.front.wire import Property
from tallymq.service.features.mqtt.names import fixed_prefix, name_of, parse_filter, tree_of
from tests.service.features.mqtt.raw import connect_packet, publish_packet, subscribe_packet

HELLO = connect_packet()
BAD = {
    "3.1.0-1 no CONNECT": (b"\xc0\0", Reason.PROTOCOL_ERROR),
    "3.1.0-2 second CONNECT": (HELLO * 2, Reason.PROTOCOL_ERROR),
    "3.1.2-2 version": (HELLO.replace(b"MQTT\5", b"MQTT\6"), Reason.UNSUPPORTED_PROTOCOL_VERSION),
    "3.1.2-3 reserved flag": (HELLO.replace(b"\5\2", b"\5\3"), Reason.MALFORMED_PACKET),
    "1.5.4-1 surrogate": (HELLO + b"\x30\6\0\3\xed\xa0\x80\0", Reason.MALFORMED_PACKET),
    "1.5.4-2 null character": (HELLO + b"\x30\4\0\1\0\0", Reason.MALFORMED_PACKET),
    "1.5.5 long length": (HELLO + b"\x30\xff\xff\xff\xff", Reason.MALFORMED_PACKET),
    "2.1.3-1 flags": (HELLO + b"\x60\2\0\1", Reason.MALFORMED_PACKET),
    "2.2.1-3 packet ID 0": (HELLO + publish_packet("a", packet_id=0), Reason.PROTOCOL_ERROR),
    "3.2.2-15 oversized": (HELLO + b"\x30\xff\xff\xff\x7f", Reason.PACKET_TOO_LARGE),
    "3.3.1-4 QoS 3": (HELLO + publish_packet("a", qos=3), Reason.MALFORMED_PACKET),
    "3.3.2-2 wildcard": (HELLO + publish_packet("a/+"), Reason.TOPIC_NAME_INVALID),
    "3.3.2-9 alias": (HELLO + publish_packet("a", properties=[(Property.TOPIC_ALIAS, 1)]), Reason.TOPIC_ALIAS_INVALID),
    "3.8.3-2 no filter": (HELLO + b"\x82\3\0\1\0", Reason.MALFORMED_PACKET),
    "3.8.3-4 shared no local": (HELLO + subscribe_packet("$share/g/a", 4), Reason.PROTOCOL_ERROR),
    "3.8.3-5 reserved options": (HELLO + subscribe_packet("a", 0x40), Reason.MALFORMED_PACKET),
}


@pytest.mark.parametrize(("data", "reason"), BAD.values(), ids=BAD)
def test_a_bad_packet_is_rejected_with_its_reason(data, reason):
    decoder = Decoder()
    decoder.buffer += data
    with pytest.raises(Violation) as raised:
        list(iter(decoder.decode, None))
    assert raised.value.reason is reason


@pytest.mark.parametrize(
    ("pattern", "matching", "others"),
    [
        ("a/#", ["a", "a/", "a/b/c"], ["ab", "b/a"]),
        ("a/+", ["a/", "a/b"], ["a", "a/b/c"]),
        ("+/+/#", ["/a", "a/b/c"], ["a", "$a/b"]),
        ("#", ["a", "/", "a/$b"], ["$a"]),
        ("$a/#", ["$a/b"], ["a/b"]),
    ],
)
def test_4_7_wildcards(pattern, matching, others):
    tree = tree_of(pattern)
    assert [name for name in matching + others for _ in tree.match(name)] == matching
    assert all(name.startswith(fixed_prefix(pattern)) for name in matching)
    tree.remove(pattern, True)
    assert not any(map(tree.match, matching))


@pytest.mark.parametrize("text", ["", "a#", "#/a", "a/+b", "$share/g", "$share//a", "$share/+/a", "/" * 32, "é" * 513])
def test_4_7_1_an_invalid_filter_is_rejected(text):
    with pytest.raises(Refused, match="ILLEGAL_MQTT_TOPIC"):
        parse_filter(text)


def test_any_key_yields_a_name_within_its_topic():
    assert [name_of("acme/t", key, "mqtt") for key in ("t/1", "1", "", "tt/#")] == ["t/1", "t/1", "t", "t/tt/%23"]
    assert name_of("mqtt", "a/b", "mqtt") == "a/b"


def test_invalid_headers_of_other_protocols_do_not_become_properties():
    names = ("response-topic", "correlation-data", "payload-format", "user-properties")
    assert properties_of({f"mqtt-{name}": "#é" for name in names} | {"a": "b"}) == [(Property.USER, ("a", "b"))]


@pytest.mark.parametrize("error", [Error.SESSION_TAKEN_OVER, Error.SHUTTING_DOWN, Error.OUTCOME_UNKNOWN])
def test_a_connect_that_is_worth_repeating_is_answered_with_server_unavailable(error):
    assert for_ending(Refused(error), is_connected=False) is Reason.SERVER_UNAVAILABLE
