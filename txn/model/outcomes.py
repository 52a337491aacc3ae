"""The results of commands. A rejection is an ordinary result; the state machine raises only on a bug."""

from enum import Enum

from tallymq.txn.model.state import Redrive
from tallymq.txn.model.types import Identity, Reference, Struct, TransactionState


class Rejection(Enum):
    """Why a command was rejected. Every rejection is definite: the command changed nothing."""

    UNKNOWN_TOPIC = "UNKNOWN_TOPIC"
    UNKNOWN_QUEUE = "UNKNOWN_QUEUE"
    UNKNOWN_GROUP = "UNKNOWN_GROUP"
    QUEUE_COUNT_CHANGED = "QUEUE_COUNT_CHANGED"
    QUEUE_TWICE = "QUEUE_TWICE"
    UNKNOWN_MIRROR = "UNKNOWN_MIRROR"
    MIRROR_CONFLICT = "MIRROR_CONFLICT"
    MIRROR_POSITION_CHANGED = "MIRROR_POSITION_CHANGED"
    WRONG_QUEUE = "WRONG_QUEUE"
    """On a key-ordered topic, a record's key belongs to another queue."""
    TOPIC_ORDER_CHANGED = "TOPIC_ORDER_CHANGED"
    """The topic was recreated as key-ordered, and the proposer still had the old settings."""
    DEADLINE_PASSED = "DEADLINE_PASSED"
    DEADLINE_TOO_FAR = "DEADLINE_TOO_FAR"
    FRAME_DIFFERS = "FRAME_DIFFERS"
    """A different frame with the same instance and sequence is already stored."""
    SESSION_TAKEN_OVER = "SESSION_TAKEN_OVER"
    MQTT_LIMIT_REACHED = "MQTT_LIMIT_REACHED"
    SHIPMENT_FENCED = "SHIPMENT_FENCED"
    SHIPMENT_TOO_LARGE = "SHIPMENT_TOO_LARGE"
    TOPIC_PAUSED = "TOPIC_PAUSED"
    REQUEST_ID_REUSED = "REQUEST_ID_REUSED"
    """The principal has stored different content under this request id."""
    ALREADY_ROLLED_BACK = "ALREADY_ROLLED_BACK"
    """The transaction that was prepared under this request id is rolled back."""
    DELIVERY_TIME_TOO_FAR = "DELIVERY_TIME_TOO_FAR"
    UNKNOWN_DELAYED_MESSAGE = "UNKNOWN_DELAYED_MESSAGE"
    ALREADY_VISIBLE = "ALREADY_VISIBLE"
    MESSAGE_IN_DOUBT = "MESSAGE_IN_DOUBT"
    HANDLE_EXPIRED = "HANDLE_EXPIRED"
    """The transaction was never prepared, or was decided and its record has expired. The outcome is unknown here."""
    WRONG_HANDLE = "WRONG_HANDLE"
    FOREIGN_HANDLE = "FOREIGN_HANDLE"
    CONTRADICTION = "CONTRADICTION"
    """The command both commits and rolls back the same transaction."""
    NOT_COORDINATOR = "NOT_COORDINATOR"
    """The record belongs to a transaction that only its coordinator can decide."""
    EARLIER_EPOCH = "EARLIER_EPOCH"
    """The transaction was in doubt when the epoch began, and this decision needs an operator."""
    FENCED = "FENCED"
    """This coordinator's frame came too late: a participant had already asked about it, and was told to roll back."""
    EMPTY_BATCH = "EMPTY_BATCH"
    """A frame that forms one transaction has a batch with no records."""
    LEASE_LOST = "LEASE_LOST"
    TOPIC_EXISTS = "TOPIC_EXISTS"
    TOPIC_DELETING = "TOPIC_DELETING"
    TOPIC_IN_DOUBT = "TOPIC_IN_DOUBT"
    GROUP_DELETING = "GROUP_DELETING"
    FILTER_CHANGED = "FILTER_CHANGED"
    """The lease was not evaluated under the current version of the group's filter."""
    CONSUMER_KIND_CONFLICT = "CONSUMER_KIND_CONFLICT"
    """The group consumes the queue by offsets and the command is for leases, or the reverse."""
    TOO_MANY_POLICIES = "TOO_MANY_POLICIES"
    RESET_IN_PROGRESS = "RESET_IN_PROGRESS"
    UNKNOWN_TENANT = "UNKNOWN_TENANT"
    TENANT_NOT_EMPTY = "TENANT_NOT_EMPTY"
    TOO_MANY_QUOTAS = "TOO_MANY_QUOTAS"
    UNKNOWN_WEBHOOK = "UNKNOWN_WEBHOOK"
    WEBHOOK_EXISTS = "WEBHOOK_EXISTS"
    TOO_MANY_WEBHOOKS = "TOO_MANY_WEBHOOKS"
    NOT_METADATA_SHARD = "NOT_METADATA_SHARD"
    METADATA_BEHIND = "METADATA_BEHIND"
    """The proposer's metadata is older than the metadata that this shard has already acted on."""
    NODE_EXISTS = "NODE_EXISTS"
    NOT_A_MEMBER = "NOT_A_MEMBER"
    """The node is not in the registry, or was removed."""
    LAYOUT_CHANGED = "LAYOUT_CHANGED"
    TOO_MANY_NODES = "TOO_MANY_NODES"
    LAST_NODE = "LAST_NODE"
    OPERATION_IN_PROGRESS = "OPERATION_IN_PROGRESS"
    UNKNOWN_OPERATION = "UNKNOWN_OPERATION"
    OPERATION_ENDED = "OPERATION_ENDED"
    OPERATION_CHANGED = "OPERATION_CHANGED"
    """The operation can no longer end as its proposer observed: a node joined, or it was cancelled."""
    TOKEN_UNKNOWN = "TOKEN_UNKNOWN"  # noqa: S105 - a name
    """The node is unknown or the token is wrong. One error covers both, so that it does not reveal node names."""
    TOKEN_USED = "TOKEN_USED"  # noqa: S105
    TOKEN_EXPIRED = "TOKEN_EXPIRED"  # noqa: S105
    USER_EXISTS = "USER_EXISTS"
    UNKNOWN_USER = "UNKNOWN_USER"
    KEY_EXISTS = "KEY_EXISTS"
    UNKNOWN_KEY = "UNKNOWN_KEY"
    TOO_MANY_KEYS = "TOO_MANY_KEYS"
    TOO_MANY_USERS = "TOO_MANY_USERS"
    UNKNOWN_GRANT = "UNKNOWN_GRANT"
    TOO_MANY_GRANTS = "TOO_MANY_GRANTS"
    LAST_ADMINISTRATOR = "LAST_ADMINISTRATOR"


class Done(Struct, frozen=True):
    """The command succeeded."""


class StoredBatch(Struct, frozen=True):
    """A published batch. Offsets [first_offset, first_offset + visible_count) are visible; the rest come later."""

    queue: int
    first_offset: int
    visible_count: int


class Stored(Struct, frozen=True):
    """A publish frame is stored. `repeated` means that this command was a duplicate."""

    batches: tuple[StoredBatch, ...]
    repeated: bool


class HalfBatchStored(Struct, frozen=True):
    """A stored half batch. Together with the shard number, this is its handle."""

    index: int
    batch: int
    queue: int
    first_position: int
    count: int


class Prepared(Struct, frozen=True):
    """A prepare frame is stored. `repeated` means that this command was a duplicate."""

    batches: tuple[HalfBatchStored, ...]
    repeated: bool


class RequestRepeated(Struct, frozen=True):
    """The request id belongs to the frame with this identity, which was stored earlier with this result."""

    identity: Identity
    result: Stored | Prepared
    record: int = 0
    """The request's position in that frame, if the frame has a request for each record."""


class Cancelled(Struct, frozen=True):
    """A delayed message is cancelled. `repeated` means that an earlier command had already cancelled it."""

    topic: str
    due_ms: int
    repeated: bool


class DecisionOutcome(Struct, frozen=True):
    """The bits that were already decided the other way and did not change, or a rejection of the whole decision."""

    already_committed: int
    already_rolled_back: int
    refusal: Rejection | None = None


class Decided(Struct, frozen=True):
    """One outcome for each decision, in order."""

    outcomes: tuple[DecisionOutcome, ...]


class LeasedSpan(Struct, frozen=True):
    """A span of consecutive offsets from one batch, leased together.

    `selected` has a bit for each record of the batch that is in the span. `first_position` is the position of the
    batch's first record within its frame. `suspect` is set only for a consumer that asked for refunds.
    """

    topic: str
    queue: int
    first_offset: int
    count: int
    attempt: int
    lease: int
    lease_until_ms: int
    reference: Reference
    selected: int
    instance: int
    sequence: int
    first_position: int
    visible_ms: int
    suspect: bool = False
    refundable: bool = False
    replay_epoch: int = 0
    origin: str = ""
    redrive: Redrive | None = None
    inherited_ms: int = 0
    """See `failover.mark_inherited`."""
    skip_horizon_ms: int = 0
    epoch_ms: int = 0
    """The cluster's epoch, if there is a skip horizon."""
    is_rerun: bool = False
    """See `consumption.reruns`."""


class Leased(Struct, frozen=True):
    """The leased messages, if any. `next_due_ms` is the time of the next redelivery, or 0 if none is waiting.

    With `ordered_by_key`, no two unexpired leases share a key, so the lease token is also a fencing token for its keys.
    """

    spans: tuple[LeasedSpan, ...]
    next_due_ms: int
    ordered_by_key: bool = False


class RangesDone(Struct, frozen=True):
    """One rejection (LEASE_LOST or UNKNOWN_QUEUE) or None for each range, in order."""

    results: tuple[Rejection | None, ...]


class Expired(Struct, frozen=True):
    """How much timer work was done, and when the next timer is due (0: none)."""

    handled: int
    next_due_ms: int


class TopicCreated(Struct, frozen=True):
    """The topic's id. `repeated` means that it already existed with the same queue count and ordering."""

    topic_id: int
    repeated: bool


class QueueDropped(Struct, frozen=True):
    """Whether the queue is completely removed."""

    complete: bool


class GroupDropped(Struct, frozen=True):
    """Whether the group's state is completely removed."""

    complete: bool


class DeadLettersDropped(Struct, frozen=True):
    """How many of a group's dead letters on a queue were deleted, and how many are left.

    `complete` means that no more are old enough to delete.
    """

    dropped: int
    left: int
    complete: bool


class DeadLettersRemoved(Struct, frozen=True):
    """How many of the command's offsets were dead letters, and are now deleted or redriven."""

    count: int


class Redelivered(Struct, frozen=True):
    """How many of the command's offsets were finished, and are now in the queue again."""

    count: int
    overtaken: int = 0
    """How many were left out, because their key got a message after the leader's check."""


class Retried(Struct, frozen=True):
    """How many messages a RetryNow has made due, and the first offset that it has not examined."""

    count: int
    next_offset: int


class Purged(Struct, frozen=True):
    """How many messages a part of a purge has removed. `next_start` is the `start` of the next PurgeDelayed."""

    removed: int
    complete: bool
    next_start: bytes = b""


class QueueTrimmed(Struct, frozen=True):
    """The queue's new first offset, and the number of batches removed.

    `held_offset` is the lowest ack watermark of any group, or the queue's next offset if it has no groups.
    """

    first_offset: int
    removed: int
    held_offset: int


class MqttSessionOpened(Struct, frozen=True):
    """An opened session: the opening entry's index, the stored progress, and the evicted server (0: none)."""

    index: int
    is_resumed: bool
    progress: bytes
    evicted_server: int = 0


class Answers(Struct, frozen=True):
    """The state of the transaction for each question, in order."""

    states: tuple[TransactionState, ...]


class Resolved(Struct, frozen=True):
    """One rejection or None for each resolution, in order.

    HANDLE_EXPIRED: it was decided and its record has expired. WRONG_HANDLE: it is not a participant of that
    coordinator. CONTRADICTION: it was decided the other way.
    """

    results: tuple[Rejection | None, ...]


class SourceFenced(Struct, frozen=True):
    """The lowest fencing token that the shard still accepts from the source, and the rows of the last shipment."""

    token_min: int
    rows: bytes


class OperationBegun(Struct, frozen=True):
    """The operation's number."""

    operation: int


Result = (
    Done
    | Stored
    | Prepared
    | RequestRepeated
    | Cancelled
    | Decided
    | Leased
    | RangesDone
    | Expired
    | TopicCreated
    | QueueDropped
    | GroupDropped
    | DeadLettersDropped
    | DeadLettersRemoved
    | Redelivered
    | Retried
    | QueueTrimmed
    | Purged
    | OperationBegun
    | MqttSessionOpened
    | Answers
    | Resolved
    | SourceFenced
    | Rejection
)
