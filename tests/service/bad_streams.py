"""Streams with an invalid start, and the name of the error that ends each."""

from typing import Any

from google.protobuf.message import Message

from tallymq.proto import messaging_pb2

M = messaging_pb2
LONG = "n" * 256


def hello(**fields: Any) -> Message:
    """Return a session's first message. Fields set to None are omitted."""
    return M.SessionRequest(hello=M.SessionHello(**{"producer_group": "g", "instance": 1} | fields))


def start(**fields: Any) -> Message:
    """Return a subscription's first message. Fields set to None are omitted."""
    plain = {"consumer_group": "strangers", "topic": "transfers", "consumer": 1}
    return M.SubscribeRequest(start=M.SubscribeStart(**plain | fields))


def twice(message: Message) -> bytes:
    """Append a duplicate of the first field. Protobuf would merge the two, but the service rejects them."""
    return message.SerializeToString() * 2


STREAMS: list[tuple[str, str, list[Message | bytes]]] = [
    ("Session", "STREAM_OUT_OF_ORDER", [M.SessionRequest(answer=M.CheckAnswer(check=1))]),
    ("Session", "STREAM_OUT_OF_ORDER", [hello()] * 2),
    ("Session", "MALFORMED_REQUEST", [b"\x0a"]),
    ("Session", "REPEATED_FIELD", [twice(hello())]),
    ("Session", "MISSING_FIELD", [hello(producer_group=None)]),
    ("Session", "MISSING_FIELD", [hello(instance=None)]),
    ("Session", "ILLEGAL_NAME", [hello(producer_group="a b")]),
    ("Session", "ILLEGAL_NAME", [hello(producer_group=LONG)]),
    ("Session", "OUT_OF_RANGE", [hello(checks_max=10_001)]),
    ("Session", "TEXT_TOO_LONG", [hello(client=LONG)]),
    ("Session", "UNKNOWN_CHECK", [hello(), M.SessionRequest(answer=M.CheckAnswer(check=1))]),
    ("Subscribe", "STREAM_OUT_OF_ORDER", [M.SubscribeRequest(credit=M.Credit(records=1))]),
    ("Subscribe", "MALFORMED_REQUEST", [b"\x0a"]),
    ("Subscribe", "REPEATED_FIELD", [twice(start())]),
    ("Subscribe", "MISSING_FIELD", [start(consumer_group=None)]),
    ("Subscribe", "MISSING_FIELD", [start(topic=None)]),
    ("Subscribe", "MISSING_FIELD", [start(consumer=None)]),
    ("Subscribe", "ILLEGAL_NAME", [start(consumer_group="a b")]),
    ("Subscribe", "ILLEGAL_NAME", [start(consumer_group=LONG)]),
    ("Subscribe", "UNKNOWN_TOPIC", [start(topic="nowhere")]),
    ("Subscribe", "OUT_OF_RANGE", [start(lease_ms=1)]),
    ("Subscribe", "OUT_OF_RANGE", [start(start_at=9)]),
    ("Subscribe", "OUT_OF_RANGE", [start(delivery_records_max=16_385)]),
    ("Subscribe", "OUT_OF_RANGE", [start(key_records_max=1_025)]),
]
