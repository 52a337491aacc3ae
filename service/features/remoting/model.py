"""What a front and the shards' leaders exchange, and the protocol's fixed times."""

from msgspec import Struct

from tallymq.proto.broker_logic.filters import Filter
from tallymq.proto.broker_logic.model import Delivered

DELAY_LEVELS_S: tuple[int, ...] = (1, 5, 10, 30, *range(60, 601, 60), 1_200, 1_800, 3_600, 7_200)
FIRST_RETRY_LEVEL = 3
LOCK_MS = 60_000
"""Clients renew a lock every 20 s, and rely on it for 30 s."""
CLIENT_ID_LENGTH_MAX = 255
MEMBERS_MAX = 1_024
"""The consumers of one group."""


class Place(Struct, frozen=True):
    """A queue, and the group that consumes it. A broadcast consumer has none."""

    group: str
    topic: str
    topic_id: int
    queue: int


class Pull(Struct, frozen=True):
    """A read of one queue."""

    offset: int
    records_max: int
    record_bytes_max: int
    filter: Filter | None = None
    unfinished: int | None = None
    """A push consumer's lowest unfinished offset. Any other consumer gets its first position by a commit."""
    connection: int = 0
    """Identifies a push consumer's connection, if the pull states its progress. It may then get `Pulled.retries`."""
    overflows_to_end: bool = False
    """An offset beyond the queue moves to its end, rather than to the group's position or to its start."""


class Pulled(Struct, frozen=True):
    """What a read found, and the queue's first and next offset."""

    deliveries: list[Delivered]
    next_offset: int
    first_offset: int
    end_offset: int
    is_moved: bool = False
    """The consumer must drop what it has read, and continue at `next_offset`."""
    retries: tuple[Delivered, ...] = ()
    """Retries from beyond `next_offset`; see `early_retries`."""


def delay_ms(level: int) -> int:
    """Return the delay of a level from 1 on. Higher levels than the last count as the last."""
    return 1_000 * DELAY_LEVELS_S[min(level, len(DELAY_LEVELS_S)) - 1]
