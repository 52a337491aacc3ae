"""Unpacks the deliveries of a browse or a search into single messages, for the API and the console."""

from collections.abc import Iterable
from typing import NamedTuple

from tallymq.proto import frames_pb2, messaging_pb2
from tallymq.proto.broker_logic.model import encode_id


class Listed(NamedTuple):
    """A visible message."""

    message_id: bytes
    topic: str
    queue: int
    offset: int
    time_ms: int
    record: messaging_pb2.Record


def listed(deliveries: Iterable[frames_pb2.Delivery]) -> list[Listed]:
    """Return the messages of deliveries, in order."""
    found = []
    for each in deliveries:
        for place, record in enumerate(messaging_pb2.RecordBatch.FromString(each.records).records):
            position = each.positions[place] if each.positions else each.first_position + place
            identifier = encode_id(each.instance, each.sequence, position)
            offset = each.first_offset + place
            found.append(Listed(identifier, each.topic, each.queue, offset, each.visible_time_ms, record))
    return found
