"""What a shard remembers, one shape for each kind of key. Bit sets are packed bytes (`bits.pack`)."""

from __future__ import annotations

from tallymq.txn.model.types import (
    Coordinator,
    NodeStage,
    OperationKind,
    OperationStage,
    Participant,
    Reference,
    Role,
    Struct,
    TopicPolicy,
)


class Mark(Struct, frozen=True):
    """The key says all."""


MARK = Mark()


class Counts(Struct, frozen=True):
    """Numbers of the whole shard. The next numbers only grow: what they name is never confused with what was.

    `metadata_index`: the greatest index of the metadata shard that a command about owning queues was decided by.
    `unanswered`: those in doubt about which `UNANSWERED_MAX` checks in a row were not answered.
    """

    in_doubt: int = 0
    topic_id_next: int = 1
    group_number_next: int = 1
    metadata_index: int = 0
    unanswered: int = 0


class BodyState(Struct, frozen=True):
    """How many queue entries, delayed records, half batches and dead letters refer to the bodies of one Raft entry."""

    count: int


class TopicState(Struct, frozen=True):
    """Metadata shard: a topic. `deletion`: index at which the present deletion began; `confirmed`: it is final."""

    topic_id: int
    queue_shards: tuple[int, ...]
    retention_ms: int
    retention_bytes: int
    deleting: bool = False
    deletion: int = 0
    confirmed: bool = False
    ordered_by_key: bool = False


class GroupState(Struct, frozen=True):
    """A consumer group's settings and its number in this shard; number 0: it was deleted, and there is none.

    `deletion`: index of the metadata shard at which a group of this name was last deleted, as far as this shard knows.
    `leaving`: this one is deleted, and what it left is being removed, from the key `left_from` on.
    `policies`: its settings on single topics, sorted by topic.
    """

    number: int
    attempts_max: int
    lease_ms: int
    backoff_ms_min: int
    backoff_ms_max: int
    deletion: int = 0
    leaving: bool = False
    left_from: bytes = b""
    policies: tuple[TopicPolicy, ...] = ()


class QueueState(Struct, frozen=True):
    """A queue. Offsets [first_offset, next_offset) are visible.

    `dropping`: it takes nothing new; `removing`: part of what lay on it is gone, so it cannot be opened again, and the
    rest goes from the key `left_from` on.
    `held`: decided messages that wait in the lines of their keys; 0 unless it is ordered by key.
    """

    topic_id: int
    queue_count: int
    retention_ms: int
    retention_bytes: int
    first_offset: int = 0
    next_offset: int = 0
    in_doubt: int = 0
    delayed: int = 0
    record_bytes: int = 0
    dropping: bool = False
    removing: bool = False
    ordered_by_key: bool = False
    held: int = 0
    left_from: bytes = b""


class Source(Struct, frozen=True):
    """Where a batch came from: its bytes, and who sent it as which part of which frame."""

    reference: Reference
    instance: int
    sequence: int
    first_position: int


class QueueEntry(Struct, frozen=True):
    """Offsets [first_offset, first_offset + count): the records `selected` of one batch. Empty `selected`: all.

    `key_hashes`: on a queue that is ordered by key, eight bytes for each of them, big-endian; else empty.
    """

    first_offset: int
    count: int
    selected: bytes
    visible_ms: int
    source: Source
    key_hashes: bytes = b""


class DelayedState(Struct, frozen=True):
    """Records of one batch that wait for one delivery time; `key_hashes` as in QueueEntry."""

    topic: str
    selected: bytes
    source: Source
    key_hashes: bytes = b""


class LineState(Struct, frozen=True):
    """A message in the line of its key: in doubt, or decided and `held` by one that is."""

    held: bool


class HeldState(Struct, frozen=True):
    """Records of one batch that are decided, and wait in the lines of their keys."""

    topic: str
    selected: bytes
    source: Source


class HalfState(Struct, frozen=True):
    """A half batch: a transaction for each record. What is neither committed nor rolled back is in doubt.

    `decisions` counts the decision keys; `next_check_ms` is 0 once nothing is in doubt; `delayed`: it has times.
    `asked`: whom the last of its `checks` went to, "" if there was nobody; `unanswered`: checks since the last answer;
    `unknown`: answers that left it in doubt. `ordered_by_key`: it has key hashes. `role`: whose decision it waits for;
    `coordinator`: whom a participant asks, at `next_check_ms`.
    """

    source: Source
    topic: str
    queue: int
    producer_group: str
    principal: str
    prepared_ms: int
    next_check_ms: int
    delayed: bool = False
    checks: int = 0
    committed: bytes = b""
    rolled_back: bytes = b""
    decisions: int = 0
    first_check_ms: int = 0
    last_check_ms: int = 0
    asked: str = ""
    unanswered: int = 0
    unknown: int = 0
    ordered_by_key: bool = False
    role: Role = Role.ALONE
    coordinator: Coordinator | None = None


class CoordinatorState(Struct, frozen=True):
    """What a coordinator's half batch lists; `unconfirmed`: how many of them have not said that it is decided there."""

    participants: tuple[Participant, ...]
    unconfirmed: int


class RulesState(Struct, frozen=True):
    """What every member of the shard knows."""

    version: int


class FenceState(Struct, frozen=True):
    """A frame that may not be stored any more by this principal: somebody was told that it is rolled back."""

    deadline_ms: int


class TimesState(Struct, frozen=True):
    """Delivery times of a half batch: eight bytes a record, big-endian, 0 = at once."""

    packed: bytes


class KeyHashesState(Struct, frozen=True):
    """Key hashes of a half batch: eight bytes a record, big-endian."""

    packed: bytes


class DecisionState(Struct, frozen=True):
    """Who decided what, when."""

    decided_by: str
    time_ms: int
    selected: bytes


class FrameBatch(Struct, frozen=True):
    """A batch of a stored frame: what tells it from another one, and what was answered."""

    topic: str
    queue: int
    times_crc32: int
    source: Source
    first_offset: int = 0
    visible_count: int = 0


class FrameState(Struct, frozen=True):
    """A stored frame. `halves_left` counts its half batches not yet forgotten (0 for a publish frame).

    `joint_crc32`: of what it says of a transaction over several half batches, 0 if it says nothing.
    """

    prepared: bool
    deadline_ms: int
    producer_group: str
    principal: str
    batches: tuple[FrameBatch, ...]
    halves_left: int = 0
    joint_crc32: int = 0


class CursorState(Struct, frozen=True):
    """A group on a queue: offsets from `next_offset` were never leased. Counts are of messages.

    Below `next_offset`, what is in no piece is acknowledged or a dead letter. `lease_last` is the newest token.
    `behind`: messages that wait for another of their key, on a queue that is ordered by key. `together`: a lease may
    have held several of a key.
    """

    group: str
    topic: str
    next_offset: int
    lease_last: int = 0
    leased: int = 0
    waiting: int = 0
    dead_letters: int = 0
    ordered_by_key: bool = False
    behind: int = 0
    together: bool = False


class PieceState(Struct, frozen=True):
    """Outstanding messages of a group that share attempt, lease and time; bit n is offset `first_offset` + n.

    Pieces of a group never overlap. `lease` 0: waiting until `due_ms`; otherwise leased until `due_ms`. Both 0: waiting
    for others of their keys. `attempt` counts the deliveries that were not refunded, the current lease included.
    `refund_expired`: the expiry of this lease is refunded. `suspect`: an earlier expiry was; they are leased singly.
    """

    first_offset: int
    outstanding: bytes
    attempt: int
    lease: int
    due_ms: int
    consumer: int
    refund_expired: bool = False
    suspect: bool = False


class DeadState(Struct, frozen=True):
    """Dead letters out of one queue entry; bit n is offset `first_offset` + n."""

    first_offset: int
    outstanding: bytes
    attempts: int
    reason: str
    time_ms: int
    entry: QueueEntry


class NodeState(Struct, frozen=True):
    """Metadata shard: a node. `changed`: index at which its stage last changed.

    `digest` is of the newest token's secret (empty: a founding node had none), `redeemed`: that token was used;
    `key_digest` is of the public key that used the last one.
    """

    stage: NodeStage
    zone: str
    client_address: str
    peer_host: str
    peer_port: int
    changed: int
    digest: bytes = b""
    expires_ms: int = 0
    redeemed: bool = False
    key_digest: bytes = b""


class OperationState(Struct, frozen=True):
    """Metadata shard: an operation. `by` is the new node of a replacement. `ended_ms` is 0 until it ended."""

    kind: OperationKind
    node: str
    by: str
    principal: str
    begun_ms: int
    stage: OperationStage
    ended_ms: int = 0
    text: str = ""


class NewestOperation(Struct, frozen=True):
    """Metadata shard: the operation that was begun last. It may run; no other does."""

    operation: int
