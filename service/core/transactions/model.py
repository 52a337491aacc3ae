"""What a front passes to the core to open a check session, and the checks that it gets."""

from __future__ import annotations

from msgspec import Struct


class SessionOptions(Struct, frozen=True):
    """The producer that answers checks on a session."""

    producer_group: str
    instance: int
    """The producer's instance id, as in the identities of its frames."""
    wants_records: bool = False
    client: str = ""
    """Describes the producer to operators."""
    checks_max: int = 0
    """Limit on unanswered checks; 0 for the node's limit, which also caps it."""


class Check(Struct, frozen=True):
    """Asks a producer whether to commit or roll back the undecided messages of a half batch."""

    shard: int
    index: int
    batch: int
    queue: int
    first_position: int
    count: int
    instance: int
    sequence: int
    in_doubt: int
    """Bit set of the records that are asked about."""
    topic: str
    prepared_time_ms: int
    attempt: int
    records: bytes = b""
    """An encoded RecordBatch of those records, if the session wants them."""
    number: int = 0
    """Assigned by the session. The answer repeats it."""
