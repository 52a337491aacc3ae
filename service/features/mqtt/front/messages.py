"""Converts between a message's MQTT properties and the headers that every other protocol sees."""

from base64 import b64decode, b64encode
from contextlib import suppress

from msgspec import DecodeError, json

from tallymq.proto.broker_logic.batches import HEADER_NAME_BYTES_MAX
from tallymq.service.features.mqtt.front.packets import Publish
from tallymq.service.features.mqtt.front.wire import Property, PropertyList
from tallymq.service.features.mqtt.model import CLIENT_ID, EXPIRY, QOS, RETAIN, Publication

CONTENT_TYPE, RESPONSE_TOPIC = "content-type", "mqtt-response-topic"
PAYLOAD_FORMAT, CORRELATION_DATA = "mqtt-payload-format", "mqtt-correlation-data"
USER_PROPERTIES = "mqtt-user-properties"
"""All user properties as JSON pairs, if headers, which are sorted and unique, cannot reproduce them."""

_AS_TEXT = {
    Property.CONTENT_TYPE: CONTENT_TYPE,
    Property.RESPONSE_TOPIC: RESPONSE_TOPIC,
    Property.PAYLOAD_FORMAT: PAYLOAD_FORMAT,
    Property.MESSAGE_EXPIRY: EXPIRY,
}


def publication_of(packet: Publish, client_id: str) -> Publication:
    """Return the message to store."""
    headers, given = {QOS: str(packet.qos), CLIENT_ID: client_id}, packet.properties
    if packet.retain:
        headers[RETAIN] = "1"
    if given:
        headers |= {header: str(given[name]) for name, header in _AS_TEXT.items() if name in given}
        if Property.CORRELATION_DATA in given:
            headers[CORRELATION_DATA] = b64encode(given[Property.CORRELATION_DATA]).decode()
        pairs = given.get(Property.USER, [])
        plain = {name: value for name, value in pairs if _is_user_header(name)}
        headers |= plain
        if sorted(plain.items()) != pairs:
            headers[USER_PROPERTIES] = json.encode(pairs).decode()
    return Publication(packet.name, packet.payload, headers)


def properties_of(headers: dict[str, str]) -> PropertyList:
    """Return the properties of a stored message, except its expiry. A header with an invalid value is left out."""
    found: PropertyList = []
    if CONTENT_TYPE in headers:
        found.append((Property.CONTENT_TYPE, headers[CONTENT_TYPE]))
    if (name := headers.get(RESPONSE_TOPIC)) and "+" not in name and "#" not in name:
        found.append((Property.RESPONSE_TOPIC, name))
    if headers.get(PAYLOAD_FORMAT) in ("0", "1"):
        found.append((Property.PAYLOAD_FORMAT, int(headers[PAYLOAD_FORMAT])))
    if CORRELATION_DATA in headers:
        with suppress(ValueError):
            found.append((Property.CORRELATION_DATA, b64decode(headers[CORRELATION_DATA], validate=True)))
    pairs = [each for each in headers.items() if _is_user_header(each[0])]
    if USER_PROPERTIES in headers:
        with suppress(DecodeError):
            pairs = json.decode(headers[USER_PROPERTIES], type=list[tuple[str, str]])
    return found + [(Property.USER, pair) for pair in pairs]


def _is_user_header(name: str) -> bool:
    is_reserved = name.startswith(("mqtt-", "tallymq-")) or name == CONTENT_TYPE
    return not is_reserved and 0 < len(name.encode()) <= HEADER_NAME_BYTES_MAX
