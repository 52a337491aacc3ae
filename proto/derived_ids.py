"""Derives the id of a message that a handler publishes, in the same way for the SDK, the simple API and the relay.

A client without a library gets a *cause* with each message, as `group:id:repair time`. It appends a colon and a
position, and passes the result to the broker or the relay as `derived_from`. A time with a leading zero is that of a
rerun outside a repair.
"""

import hashlib
import json
import re
from collections.abc import Sequence
from typing import NamedTuple

import xxhash

from tallymq.proto import messaging_pb2
from tallymq.proto.headers import DERIVED_HEADER, REPAIR_HEADER, derived_value

_DERIVED_FROM = re.compile(
    r"(?:(?P<group>[!-~]{1,255}):(?P<id>[0-9a-f]{32}):(?P<time>[0-9]{1,18}))?:(?P<position>[1-9][0-9]{0,8})"
)
REPEATED = (
    "has the same cause and number as an earlier message with its topic and tag, so an inbox would skip it. "
    "Give it an unused number before you retry it"
)


class Derivation(NamedTuple):
    """What goes into a derived id, besides the message's topic and tag."""

    names: Sequence[str]
    """The consumer group and the id of the incoming message."""
    position: int
    """Counts the handler's messages with one topic and tag from 1."""
    repair_ms: int
    """Not 0 if the handler runs for a repair. It is passed on beside the id."""
    rerun_ms: int = 0
    """Not 0 if the handler may have run before, at or after this time. It becomes the time of a first copy."""

    def add_headers(self, topic: str, record: messaging_pb2.Record, delivery_time_ms: int) -> None:
        """Give a record its id. The record's key, body and time must be final."""
        # Clients of all versions must compute the same id from the same values.
        named = json.dumps([*self.names, topic, record.tag, self.position])
        identity = hashlib.sha256(named.encode()).hexdigest()[:32]
        record.headers.add(name=DERIVED_HEADER, value=derived_value(identity, topic, record).encode())
        if self.repair_ms:
            record.headers.add(name=REPAIR_HEADER, value=b"%d" % self.repair_ms)
        elif self.rerun_ms:
            # The first copy was delayed too.
            record.first_copy_time_ms = self.rerun_ms + max(delivery_time_ms - record.born_time_ms, 0)


def derived_hash(key_hash: int, body: bytes) -> int:
    """Return the hash by which an inbox compares messages with one derived id. It is negative, unlike an offset."""
    return ~(xxhash.xxh64_intdigest(body, key_hash) >> 2)


def cause_text(group: str, identifier: str, repair_ms: int, rerun_ms: int = 0) -> str:
    """Return the `cause` of a delivery. `identifier` is its outbox id, or else its inbox id."""
    time = f"0{rerun_ms}" if rerun_ms and not repair_ms else repair_ms
    return f"{group}:{identifier}:{time}"


def derivation_of(derived_from: str, field: str) -> Derivation | None:
    """Parse a cause with a position. Return None if the cause is empty. Raises ValueError, which names `field`."""
    found = _DERIVED_FROM.fullmatch(derived_from)
    if found is None:
        raise ValueError(f"{field} must be the cause of a received message, a colon, and a number from 1")
    if found["group"] is None:
        return None
    names = (found["group"], found["id"])
    position = int(found["position"])
    if found["time"].startswith("0"):
        return Derivation(names, position, repair_ms=0, rerun_ms=int(found["time"]))
    return Derivation(names, position, repair_ms=int(found["time"]))
