"""Where a record keeps RocketMQ's system properties, for the fronts, filters and searches that need them."""

from tallymq.proto.headers import header_of
from tallymq.proto.messaging_pb2 import Record

ID, TYPE = "rocketmq-message-id", "rocketmq-type"
LONG_TAG, ALL_KEYS = "rocketmq-tag", "rocketmq-keys"
"""A tag, and keys separated by spaces, that exceed the limits of a record's own fields."""
KEPT = {
    "PGROUP": "rocketmq-producer-group",
    "CHECK_IMMUNITY_TIME_IN_SECONDS": "rocketmq-check-immunity-s",
    "DELAY": "rocketmq-delay-level",
    "TIMER_DELAY_SEC": "rocketmq-timer-delay-s",
    "TIMER_DELAY_MS": "rocketmq-timer-delay-ms",
    "TIMER_DELIVER_MS": "rocketmq-timer-deliver-ms",
}
"""The header of each property that is stored as it was sent."""
DEAD_TOPIC, DEAD_ATTEMPTS = "rocketmq-dead-letter-topic", "rocketmq-dead-letter-attempts"
HEADERS = KEPT | {"UNIQ_KEY": ID, "TAGS": LONG_TAG, "KEYS": ALL_KEYS, "RETRY_TOPIC": DEAD_TOPIC}
NAMES = frozenset((*HEADERS, "TRAN_MSG", "__SHARDINGKEY"))


def property_of(record: Record, name: str) -> bytes:
    """Return one of the properties in `NAMES`; empty if the message lacks it."""
    if name == "TRAN_MSG":
        return b"true" if header_of(record, TYPE) == "TRANSACTION" else b""
    if name == "__SHARDINGKEY":
        return record.key
    return (header_of(record, HEADERS[name]) or (" ".join(record.keys) if name == "KEYS" else "")).encode()


def is_found_by(record: Record, key: str) -> bool:
    """Return whether a text is a message's key, one of its search keys, or the id that a RocketMQ client gave it."""
    if key in record.keys or record.key == key.encode():
        return True
    return bool(record.headers) and (key == header_of(record, ID) or key in header_of(record, ALL_KEYS).split(" "))
