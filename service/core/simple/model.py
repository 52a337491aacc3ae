"""What a front passes to `SimpleBroker`, what it gets back, and the limits of both."""

from collections.abc import Mapping, Sequence
from typing import Any

from msgspec import Struct, field
from msgspec.structs import asdict

MESSAGES_MAX = 1_000
"""Messages per send, prepare or receive, and receipts per ack, nack, release or extend."""


class Message(Struct, frozen=True):
    """A message to send or prepare."""

    topic: str
    body: bytes = b""
    key: str = ""
    tag: str = ""
    headers: Mapping[str, str] = field(default_factory=dict)
    delivery_time_ms: int = 0
    """Unix time before which it is not delivered; 0 for at once."""
    priority: int = 0
    keys: Sequence[str] = ()
    """Search keys."""
    born_time_ms: int = 0
    derived_from: str = ""
    """If a handler publishes it: the incoming message's `cause`, a colon and a position."""
    database: str = ""
    """The id of its transaction's database, and then any instance. `SimpleBroker.prepare` validates and sets it."""
    layout: str = ""
    """From `SimpleBroker.layout`. It fixes the queues that a call with a request id chooses from."""


class Extras(Struct, frozen=True):
    """The fields of a stored record that the simple gRPC API and the HTTP API do not show."""

    keys: Sequence[str]
    born_time_ms: int
    plain_bytes: int


class Sent(Struct, frozen=True):
    """The result of a send."""

    message_ids: Sequence[str]
    """32 hex digits each, in request order."""
    duplicate: bool
    """Whether an earlier call with this request id had stored all of the messages."""


class Prepared(Struct, frozen=True):
    """The result of a prepare."""

    transaction_id: str
    """Opaque and URL-safe; commits or rolls back the transaction."""
    id: str
    """32 hex digits, as in the marker row and `tallymq transaction show`."""
    message_ids: Sequence[str]
    duplicate: bool
    """Whether an earlier call with this request id had prepared it. It may be committed already."""
    database: str = ""
    """As in the request, which shows a client that this server knows the field."""


class StoredMessage(Struct, frozen=True):
    """A message as it was stored. Bytes of an SDK producer's key or header that are not UTF-8 appear as "?"."""

    id: str
    """32 hex digits, as in the SDK and the inbox."""
    topic: str
    key: str
    tag: str
    headers: Mapping[str, str]
    body: bytes
    compression: str
    """Empty, or "zstd" or "lz4" if an SDK producer compressed the body."""
    extras: Extras


def fields_of(message: StoredMessage) -> dict[str, Any]:
    """Return a message's fields by name, without its extras."""
    fields = asdict(message)
    del fields["extras"]
    return fields


class Received(StoredMessage, frozen=True):
    """A leased message."""

    receipt: str
    """Opaque and URL-safe; acknowledges the message or changes its lease."""
    attempt: int
    visible_time_ms: int
    lease_until_ms: int
    queue: int
    offset: int
    key_hash: str
    """On a key-ordered topic, the 16 hex digits that name the key's lock row; otherwise empty."""
    fencing_token: int
    """On a key-ordered topic, a number that grows with every delivery of the key to the group; otherwise 0."""
    outbox_id: str = ""
    """Set if the message came through an SDK's outbox, which may send it under two ids: a second key for the inbox."""
    replay_epoch: int = 0
    """Not 0 if an operator has reset the group to apply the message again."""
    inbox_id: str = ""
    """The key of the inbox row. It and `outbox_id` change with the replay epoch; without one it equals `id`."""
    origin: str = ""
    """The cluster that a mirror copied it from; empty if it was published here."""
    priority: int = 0
    first_copy_time_ms: int = 0
    """Not 0 if a handler published it again in a repair: the earliest time at which the original can have been sent."""
    suspect: bool = False
    """Whether an earlier lease ran out and was refunded, so that the message may be what kills its consumers."""
    cause: str = ""
    """For `derived_from` in the messages that its handler publishes. Empty without a group."""
    derived_hash: str = ""
    """If a handler published it uncompressed: the hash of its key and body that an inbox compares, in decimal."""
    last_attempt: bool = False
    """Whether a nack makes it a dead letter."""
    original_outbox_id: str = ""
    """In a replay epoch, `outbox_id` without the epoch, as a later copy has it. Otherwise empty."""
    inherited_time_ms: int = 0
    may_have_returned: bool = False
    skip_horizon_time_ms: int = 0
    returning_time_ms: int = 0
    skip_horizon_source: int = 0
    may_be_lost: bool = False


class Read(Struct, frozen=True):
    """The result of a broadcast read. Its messages have no receipts. See `Page` for the other fields."""

    messages: Sequence[Received]
    cursor: str
    missed: int
    more: bool


class TransactionCheck(Struct, frozen=True):
    """Asks a producer to commit or roll back an undecided transaction."""

    transaction_id: str
    id: str
    request_id: str
    messages: Sequence[StoredMessage]
    truncated: bool
    """Whether messages were left out, to keep the check below 4 MiB or because their shard is unavailable."""
    prepare_time_ms: int
    attempt: int
    database: str = ""
    """The id of the transaction's database. Empty if the producer named none."""
    database_instance: str = ""
