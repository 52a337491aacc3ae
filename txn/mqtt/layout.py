"""The keys and values under `keys.MQTT`.

A *server* is one run of a node or gateway that serves MQTT, identified by a random number. It numbers its connections.
"""

from tallymq.txn.model.draft import Draft
from tallymq.txn.model.keys import MQTT, NUMBER_BYTES, end_of
from tallymq.txn.model.state import Mark
from tallymq.txn.model.types import Struct

SESSIONS = MQTT + b"s"
"""By session ID, which has a fixed width."""
SESSION_COUNTS = MQTT + b"n"
"""By tenant."""
SERVERS = MQTT + b"v"
ATTACHMENTS = MQTT + b"a"
"""By server and connection."""
EVICTIONS = MQTT + b"e"
"""By server and connection: its session was taken over, and its server has yet to close it."""
WILLS = MQTT + b"w"
"""By session ID, server and connection: the wills of ended connections."""
RETAINED = MQTT + b"r"
"""By topic ID and MQTT topic name."""
RETAINED_USAGE = MQTT + b"u"
"""By topic ID."""
EXPIRIES = MQTT + b"x"
"""By time, then the key of a session or a retained message."""
DUE_WILLS = MQTT + b"d"
"""By time, then the key of a will."""

_PREFIX_BYTES = 2


class Session(Struct, frozen=True):
    """A session. While no connection holds it, `server` is 0 and `ends_ms` is set.

    `principal` and `client_id` are empty if it was last opened before state machine version 12. `counted_bytes` is its
    part of its tenant's usage.
    """

    tenant: str
    server: int
    connection: int
    expiry_ms: int
    progress: bytes
    sequence: int = 0
    ends_ms: int = 0
    principal: str = ""
    client_id: str = ""
    counted_bytes: int = 0


class Attachment(Struct, frozen=True):
    """A connection's hold on a session, since the entry at `index`."""

    session: bytes
    index: int
    is_resumed: bool
    will: bytes
    will_delay_ms: int


class Server(Struct, frozen=True):
    """A server. Its attachments from before the entry at `valid_from` are void."""

    valid_from: int


class PendingWill(Struct, frozen=True):
    """A will that is to be published at `due_ms`."""

    will: bytes
    due_ms: int


class Retained(Struct, frozen=True):
    """A retained message. `ends_ms` is 0 if it does not expire."""

    message: bytes
    stored_ms: int
    ends_ms: int


class Usage(Struct, frozen=True):
    """The sessions of a tenant, or the retained bytes of a topic."""

    name: str
    used: int


def key(prefix: bytes, *numbers: int) -> bytes:
    """Return a prefix followed by eight bytes for each number."""
    return prefix + b"".join([number.to_bytes(NUMBER_BYTES, "big") for number in numbers])


def last_number(stored_key: bytes) -> int:
    """Return the number at the end of a key."""
    return int.from_bytes(stored_key[-NUMBER_BYTES:], "big")


def split(stored_key: bytes) -> tuple[int, bytes]:
    """Return the number after a key's prefix, and the rest."""
    end = _PREFIX_BYTES + NUMBER_BYTES
    return int.from_bytes(stored_key[_PREFIX_BYTES:end], "big"), stored_key[end:]


def session_of_will(will_key: bytes) -> bytes:
    """Return the session ID in a key of `WILLS`, which ends with the numbers of the server and the connection."""
    return will_key[_PREFIX_BYTES : -2 * NUMBER_BYTES]


def due(draft: Draft, index: bytes, now_ms: int, limit: int) -> list[bytes]:
    """Return the keys that are due in `EXPIRIES` or `DUE_WILLS`."""
    return [split(found)[1] for found, _ in draft.range(index, key(index, now_ms + 1), limit, Mark)]


def next_due_ms(draft: Draft, index: bytes) -> int:
    """Return the earliest time in such an index, or 0."""
    return next((split(found)[0] for found, _ in draft.range(index, end_of(index), 1, Mark)), 0)


def used(draft: Draft, usage_key: bytes) -> int:
    """Return a usage."""
    usage = draft.get(usage_key, Usage)
    return 0 if usage is None else usage.used


def add_usage(draft: Draft, usage_key: bytes, change: int, name: str = "") -> None:
    """Change a usage, and delete it at zero. Only the first change needs the `name`."""
    usage = draft.get(usage_key, Usage) or Usage(name, 0)
    if usage.used + change:
        draft.put(usage_key, Usage(usage.name, usage.used + change))
    else:
        draft.delete(usage_key)
