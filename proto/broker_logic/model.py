"""The values that a front passes to the core, and those that it gets back."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import NamedTuple

from msgspec import Struct

from tallymq.proto.broker_logic.filters import Filter
from tallymq.txn.model.answers import DecisionInfo, HalfInfo, TopicInfo
from tallymq.txn.model.commands import LeasedRange
from tallymq.txn.model.state import Redrive
from tallymq.txn.model.types import (
    Coordinator,
    Identity,
    Inherited,
    Participant,
    Request,
    Role,
    Shipment,
    TransactionState,
)

Ranges = tuple[LeasedRange, ...]


class EncodedBatch(Struct, frozen=True):
    """Records for one queue of one topic."""

    topic: str
    records: bytes
    """An encoded RecordBatch. It is stored and delivered as it is."""
    record_lengths: Sequence[int]
    queue: int = 0
    queue_count: int = 0
    """The topic's number of queues as the producer knows it. With 0 the core chooses the queue."""
    delivery_times_ms: Sequence[int] = ()
    """One per record for delayed messages, otherwise empty."""


class Frame(Struct, frozen=True):
    """Batches that are stored atomically on one shard."""

    batches: Sequence[EncodedBatch]
    producer_group: str = ""
    identity: Identity = Identity(0, 0, 0)
    """Deduplicates retries. With instance 0 the core assigns an identity, with deadline 0 a deadline."""
    request_bytes: int = 0
    """Size of the request that carried the frame. It counts against the limit on frames that wait for metadata."""
    request: Request | None = None
    """Deduplicates retries that have another identity. The batches must name their queues, and a half frame must be a
    coordinator."""
    record_requests: Sequence[Request] = ()
    """Instead of `request`, one for each record, in the frame's order. See `txn.messages.request.store_each`."""
    shipment: Shipment | None = None
    """Set if a relay publishes the frame. See `txn.messages.shipment`."""
    shipment_epoch: int | None = None
    """The only cluster epoch in which the shipment may be stored, if it names one."""


class HalfFrame(Frame, frozen=True):
    """Half messages, which stay invisible until they are committed."""

    check_after_ms: int = 0
    """Delay before the first transaction check; 0 for the node's default."""
    coordinator: Coordinator | None = None
    """Set if this frame is a participant of a cross-shard transaction."""
    participants: tuple[Participant, ...] | None = None
    """Set if this frame is the coordinator of one."""
    is_reserved: bool = False
    """Set by the core if `producer_group` is a topic's reserved group."""

    @property
    def is_cross_shard(self) -> bool:
        """Whether the frame is part of a cross-shard transaction."""
        return self.coordinator is not None or self.participants is not None


class Accepted[Batch](Struct, frozen=True):
    """A frame that its shard has committed and applied."""

    identity: Identity
    """The frame's identity or, if its request id was known, that of the frame that was stored under it."""
    shard: int
    batches: tuple[Batch, ...]
    repeated: bool
    """Whether this was a retry of a frame that was already stored."""
    first_record: int = 0
    """Where the records of a frame with `record_requests` begin in the frame that was stored."""


class Handle(Struct, frozen=True):
    """Identifies one half message."""

    shard: int
    index: int
    batch: int
    record: int
    instance: int
    sequence: int


class ConsumerOptions(Struct, frozen=True):
    """Who consumes which topic, and how. A limit or duration of 0 selects the default."""

    group: str
    topic: str
    consumer: int
    """A random, nonzero id that the consumer chooses."""
    lease_ms: int = 0
    start_at_latest: bool = False
    """Whether a group that has no position on a queue starts at its end."""
    records_max: int = 0
    """Per delivery of a subscription, or in total for a fetch."""
    key_records_max: int = 0
    """Per key, on a topic that is ordered by key."""
    refund_expired: bool = False
    """Whether a lease that expires unanswered gives its attempt back."""
    start_at_ms: int = 0
    """If set, a group that has no position on a queue starts at the first message visible since this time."""
    filter: Filter | None = None
    """The filter that the consumer requires of its group. None inherits an operator's, if there is one."""
    is_filter_held: bool = False
    """Set by the core once `filter` is claimed for this consumer."""
    no_backoff: bool = False
    """Whether messages are due again as soon as their lease expires."""
    drops_unknown_queues: bool = False
    """Whether the consumer may discard deliveries from a queue that is not in its route yet."""
    accepts_open_leases: bool = False
    """Whether a subscription is told of the leases that are open under `consumer`, to release those that it lacks."""
    key_run_max: int = 0
    """Replaces `key_records_max`, and reserves a fencing token for each message of a key."""
    filter_mark: str = ""
    """What the consumer's inbox knows of the group's filter; see `filter_marks`."""


class Delivered(Struct, frozen=True):
    """Consecutive messages of one queue under one lease."""

    topic: str
    queue: int
    first_offset: int
    count: int
    attempt: int
    lease: int
    lease_until_ms: int
    instance: int
    sequence: int
    positions: Sequence[int]
    """Each record's position in the producer's frame; empty if they are consecutive from `first_position`."""
    first_position: int
    visible_time_ms: int
    crc32c: int
    records: bytes
    """An encoded RecordBatch with exactly these messages."""
    ordered_by_key: bool
    suspect: bool
    refundable: bool
    replay_epoch: int = 0
    origin: str = ""
    """The cluster that a mirror copied the messages from; empty if they were published here."""
    redrive: Redrive | None = None
    last_attempt: bool = False
    inherited_time_ms: int = 0
    skip_horizon_time_ms: int = 0
    skip_horizon_source: int = 0
    is_rerun: bool = False
    filter_horizon_time_ms: int = 0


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
    is_poll: bool = False
    """Whether it lasts for one long poll. Opening it does not restart the backoff of checks that were delivered."""
    is_reserved: bool = False
    """Set by the core if `producer_group` is a topic's reserved group."""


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


@dataclass(frozen=True)
class TopicContents:
    """A transaction's messages on one topic, the id of the first, and some of their keys."""

    topic: str
    messages: int
    message_id: bytes
    keys: list[bytes]
    has_all_keys: bool


@dataclass(frozen=True)
class Contents:
    """What a transaction sends. Unless `is_complete`, it has further messages."""

    topics: list[TopicContents]
    is_complete: bool


@dataclass
class Transaction:
    """Record number `record` of a half batch on `shard`. `decision` is None while it is in doubt, or if unreadable."""

    shard: int
    half: HalfInfo
    record: int
    decision: DecisionInfo | None = None
    contents: Contents | None = None
    """Only where an operator looks at it."""

    @property
    def transaction_id(self) -> bytes:
        """Its 16-byte ID."""
        return encode_id(self.half.instance, self.half.sequence, self.half.first_position + self.record)

    @property
    def deciding_id(self) -> bytes:
        """The ID under which it is listed and decided: of a transaction of several messages, that of the first."""
        half = self.half
        if half.role is Role.ALONE:
            return self.transaction_id
        if half.coordinator is None:
            return encode_id(half.instance, half.sequence, 0)
        if half.inherited is Inherited.INCOMPLETE:
            # Its coordinator may be lost, so an operator decides each half batch.
            return encode_id(half.instance, half.sequence, half.first_position)
        return encode_id(half.coordinator.instance, half.coordinator.sequence, 0)

    @property
    def decides_itself(self) -> bool:
        """Whether it stands for its whole transaction."""
        return self.deciding_id == self.transaction_id

    @property
    def state(self) -> TransactionState:
        """Its outcome so far."""
        return self.half.state(self.record)


def encode_id(instance: int, sequence: int, position: int) -> bytes:
    """Return the 16-byte ID of a message or transaction."""
    return instance.to_bytes(8, "big") + sequence.to_bytes(4, "big") + position.to_bytes(4, "big")


@dataclass(frozen=True)
class NodeAddress:
    """A node and its host:port addresses. `peer_address` is empty if it has no peer port.

    `zone` is set only for bootstrap members, from the settings. The registry has the zones of other nodes.
    """

    node: str
    client_address: str
    peer_address: str
    zone: str = ""


class ShardLeader(NamedTuple):
    """A shard's leader as this node knows it; empty if it knows none."""

    shard: int
    leader: str
    term: int


class Route(NamedTuple):
    """What a client needs to send each request to the right node."""

    cluster: str
    nodes: Sequence[NodeAddress]
    shards: Sequence[ShardLeader]
    topics: Sequence[TopicInfo]
    """The requested topics, without those that do not exist or are being deleted."""
    time_ms: int
    """Shard time, from which clients derive the deadlines of their frames."""
    epoch: int = 0
    """When the cluster was last restored or recovered. Offsets from an earlier epoch may have been reused."""
