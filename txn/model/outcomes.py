"""What the rules answer. A refusal is a value with a name; an exception in the rules is our bug."""

from __future__ import annotations

from enum import Enum

from tallymq.txn.model.types import Reference, Struct, TransactionState


class Refusal(Enum):
    """Why a command changed nothing. Every one is definite: it certainly did not happen."""

    UNKNOWN_TOPIC = "UNKNOWN_TOPIC"
    UNKNOWN_QUEUE = "UNKNOWN_QUEUE"
    UNKNOWN_GROUP = "UNKNOWN_GROUP"
    QUEUE_COUNT_CHANGED = "QUEUE_COUNT_CHANGED"
    QUEUE_TWICE = "QUEUE_TWICE"
    WRONG_QUEUE = "WRONG_QUEUE"
    """On a topic that is ordered by key, a record's key belongs to another queue."""
    TOPIC_ORDER_CHANGED = "TOPIC_ORDER_CHANGED"
    """The topic was made anew, ordered by key: the proposer knew the one before."""
    DEADLINE_PASSED = "DEADLINE_PASSED"
    DEADLINE_TOO_FAR = "DEADLINE_TOO_FAR"
    FRAME_DIFFERS = "FRAME_DIFFERS"
    """Another frame with the same instance and sequence is stored."""
    DELIVERY_TIME_TOO_FAR = "DELIVERY_TIME_TOO_FAR"
    HANDLE_EXPIRED = "HANDLE_EXPIRED"
    """Decided earlier and forgotten, or never prepared: this call changed nothing, the outcome is not known here."""
    WRONG_HANDLE = "WRONG_HANDLE"
    FOREIGN_HANDLE = "FOREIGN_HANDLE"
    CONTRADICTION = "CONTRADICTION"
    """One decision asks to commit and to roll back the same transaction."""
    NOT_COORDINATOR = "NOT_COORDINATOR"
    """Part of a transaction that is decided elsewhere, by its coordinator."""
    FENCED = "FENCED"
    """A participant asked about this frame before it was stored, and was told that it is rolled back."""
    EMPTY_BATCH = "EMPTY_BATCH"
    """A frame of one transaction has a batch without records."""
    LEASE_LOST = "LEASE_LOST"
    TOPIC_EXISTS = "TOPIC_EXISTS"
    TOPIC_DELETING = "TOPIC_DELETING"
    TOPIC_IN_DOUBT = "TOPIC_IN_DOUBT"
    GROUP_DELETING = "GROUP_DELETING"
    TOO_MANY_POLICIES = "TOO_MANY_POLICIES"
    NOT_METADATA_SHARD = "NOT_METADATA_SHARD"
    METADATA_BEHIND = "METADATA_BEHIND"
    """The proposer knew less of the metadata shard than whoever decided about this shard's queues before it."""
    NODE_EXISTS = "NODE_EXISTS"
    NOT_A_MEMBER = "NOT_A_MEMBER"
    """The node neither holds copies nor is to."""
    TOO_MANY_NODES = "TOO_MANY_NODES"
    LAST_NODE = "LAST_NODE"
    OPERATION_IN_PROGRESS = "OPERATION_IN_PROGRESS"
    UNKNOWN_OPERATION = "UNKNOWN_OPERATION"
    OPERATION_ENDED = "OPERATION_ENDED"
    OPERATION_CHANGED = "OPERATION_CHANGED"
    """It cannot end in the way its proposer saw: somebody joined or cancelled meanwhile."""
    TOKEN_UNKNOWN = "TOKEN_UNKNOWN"  # noqa: S105 - a name
    """No such node, or not its token: one answer, so that it tells nobody which nodes there are."""
    TOKEN_USED = "TOKEN_USED"  # noqa: S105
    TOKEN_EXPIRED = "TOKEN_EXPIRED"  # noqa: S105


class Done(Struct, frozen=True):
    """It is so."""


class StoredBatch(Struct, frozen=True):
    """Where a published batch is: offsets [first_offset, first_offset + visible_count), the rest delayed."""

    queue: int
    first_offset: int
    visible_count: int


class Stored(Struct, frozen=True):
    """A publish frame is stored; `repeated` if an earlier entry had stored it."""

    batches: tuple[StoredBatch, ...]
    repeated: bool


class HalfBatchStored(Struct, frozen=True):
    """A half batch: with the shard's number this is the handle."""

    index: int
    batch: int
    queue: int
    first_position: int
    count: int


class Prepared(Struct, frozen=True):
    """A prepare frame is stored; `repeated` if an earlier entry had stored it."""

    batches: tuple[HalfBatchStored, ...]
    repeated: bool


class DecisionOutcome(Struct, frozen=True):
    """Bits that had been decided the other way, and changed nothing; or a refusal of the whole decision."""

    already_committed: int
    already_rolled_back: int
    refusal: Refusal | None = None


class Decided(Struct, frozen=True):
    """One outcome for each decision, in order."""

    outcomes: tuple[DecisionOutcome, ...]


class LeasedPiece(Struct, frozen=True):
    """Consecutive offsets leased together, all of one batch.

    `selected` has a bit for each record of the batch that is in the piece; position of the first record of the batch
    within its frame is `first_position`. `suspect` is set only for a consumer that asked for refunds.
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


class Leased(Struct, frozen=True):
    """What was leased; empty if there is nothing. `next_due_ms` (0: none) is when a redelivery becomes due.

    `ordered_by_key`: no two unexpired leases have messages of one key, so the lease's number is a token of its keys.
    """

    pieces: tuple[LeasedPiece, ...]
    next_due_ms: int
    ordered_by_key: bool = False


class RangesDone(Struct, frozen=True):
    """One refusal (LEASE_LOST, UNKNOWN_QUEUE) or None for each range, in order."""

    results: tuple[Refusal | None, ...]


class Expired(Struct, frozen=True):
    """How many timers were handled, and when the next one is due (0: none)."""

    handled: int
    next_due_ms: int


class TopicMade(Struct, frozen=True):
    """The topic's number; `repeated` if it existed with the same queues."""

    topic_id: int
    repeated: bool


class QueueDropped(Struct, frozen=True):
    """Whether nothing of the queue is left."""

    complete: bool


class GroupDropped(Struct, frozen=True):
    """Whether nothing of the group is left."""

    complete: bool


class DeadLettersDropped(Struct, frozen=True):
    """How many messages went from the dead letters of a group on a queue, and how many are left there.

    `complete`: no other may go as yet.
    """

    dropped: int
    left: int
    complete: bool


class QueueTrimmed(Struct, frozen=True):
    """Where the queue begins now, and how many batches went.

    `held_offset`: the lowest offset that a group has not done with (the queue's next offset if there is none).
    """

    first_offset: int
    removed: int
    held_offset: int


class Answers(Struct, frozen=True):
    """What became of the transaction of each question, in order."""

    states: tuple[TransactionState, ...]


class Resolved(Struct, frozen=True):
    """None, or why it is not decided so, for each resolution, in order.

    HANDLE_EXPIRED: decided and forgotten. WRONG_HANDLE: no participant of that coordinator. CONTRADICTION: decided the
    other way.
    """

    results: tuple[Refusal | None, ...]


class OperationBegun(Struct, frozen=True):
    """The operation's number."""

    operation: int


Result = (
    Done
    | Stored
    | Prepared
    | Decided
    | Leased
    | RangesDone
    | Expired
    | TopicMade
    | QueueDropped
    | GroupDropped
    | DeadLettersDropped
    | QueueTrimmed
    | OperationBegun
    | Answers
    | Resolved
    | Refusal
)
