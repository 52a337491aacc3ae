"""The stored values of a shard, one struct per kind of key. Bit sets are packed with `bits.pack`."""

from tallymq.txn.model.mirror import Origin
from tallymq.txn.model.types import (
    NO_OPTIONS,
    Coordinator,
    GroupOptions,
    Identity,
    Inherited,
    NodeStage,
    OperationKind,
    OperationStage,
    Participant,
    QueueTarget,
    Reference,
    Reset,
    Role,
    Struct,
    TopicOptions,
    TopicPolicy,
)


class Mark(Struct, frozen=True):
    """The empty value of a key whose existence is all that matters."""


MARK = Mark()


class Counts(Struct, frozen=True):
    """Shard-wide counters. The id counters only increase, so an id is never reused.

    `metadata_index` is the highest metadata shard index seen in an EnsureQueue or DropQueue. `unanswered` counts the
    transactions in doubt with at least `UNANSWERED_MAX` consecutive unanswered checks, and `inherited` those from
    earlier epochs.
    """

    in_doubt: int = 0
    topic_id_next: int = 1
    group_number_next: int = 1
    metadata_index: int = 0
    unanswered: int = 0
    inherited: int = 0


class BodyState(Struct, frozen=True):
    """The reference count of one Raft entry's bodies; see `messages.body`."""

    count: int


class Counting(Struct, frozen=True):
    """The progress of the usage scan. The `StoredBytes` counters include the keys below `next_key`, and counting began
    at entry `since_index`.

    See `messages.usage`.
    """

    next_key: bytes
    since_index: int = 0


class BatchUsage(Struct, frozen=True):
    """How many records of a tenant's batch are counted in the usage counters; see `messages.usage`."""

    tenant: str
    records: int


class StoredBytes(Struct, frozen=True):
    """A usage counter; see `messages.usage`. A counter that reaches 0 is deleted."""

    size: int


class TopicState(Struct, frozen=True):
    """Metadata shard: a topic. `deletion` is the index of the deletion in progress; `confirmed` makes it final.

    `earlier_counts` has the queue count before each time that queues were added.
    """

    topic_id: int
    queue_shards: tuple[int, ...]
    retention_ms: int
    retention_bytes: int
    deleting: bool = False
    deletion: int = 0
    confirmed: bool = False
    ordered_by_key: bool = False
    options: TopicOptions = NO_OPTIONS
    earlier_counts: tuple[int, ...] = ()
    created_ms: int = 0
    """0 if it was created before `CREATION_TIMES_VERSION`, or rebuilt from its queues."""


class GroupState(Struct, frozen=True):
    """A consumer group's settings and its number in this shard. Number 0 is the tombstone of a deleted group.

    `deletion` is the metadata shard index of this name's last deletion, as far as this shard knows. `leaving` means
    that the group is deleted and its state is being removed, resuming at key `left_from`. `policies` holds its
    per-topic settings, and `options` its options, each sorted by topic. `options_version` counts the changes of the
    options. On the metadata shard, a group that can expire is kept at least until `kept_until_ms`.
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
    options: tuple[GroupOptions, ...] = ()
    options_version: int = 0
    kept_until_ms: int = 0


class Forgotten(Struct, frozen=True):
    """The index of the metadata shard up to which this shard has carried out every deletion of a group."""

    index: int = 0


class QuotaSummary(Struct, frozen=True):
    """Metadata shard: the index of the last change of a quota, and how many tenants and users have a record."""

    changed_index: int = 0
    tenants: int = 0
    users: int = 0


class ResetLog(Struct, frozen=True):
    """Metadata shard: a group's latest resets, oldest first."""

    resets: tuple[Reset, ...] = ()


class PendingReset(Struct, frozen=True):
    """Metadata shard: a reset that some shard has yet to carry out.

    `deletion` is as in GroupState. It distinguishes the group from earlier and later groups of the same name.
    """

    group: str
    deletion: int
    topic_id: int
    reset: Reset
    targets: tuple[QueueTarget, ...]


class Split(Struct, frozen=True):
    """A queue's place in a key-ordered topic that has grown to `queue_count` queues; see `consumption.growth`.

    An added queue took its keys from queue `parent` when the parent's next offset was `parent_offset`. `offsets` has
    this queue's own next offset at each time that the topic grew and split it.
    """

    queue_count: int
    parent: int = -1
    parent_offset: int = 0
    offsets: tuple[int, ...] = ()


class Purges(Struct, frozen=True):
    """What purges have taken from a queue, the last one at `time_ms`.

    The visible messages lay below `end_offset`, and the last of them became visible at `visible_ms`. There were also
    `delayed` messages without an offset, none of which was published after `published_ms`.
    """

    time_ms: int = 0
    end_offset: int = 0
    visible_ms: int = 0
    delayed: int = 0
    published_ms: int = 0


NO_PURGES = Purges()


class QueueState(Struct, frozen=True):
    """A queue. Offsets [first_offset, next_offset) are visible.

    `dropping` means that the queue is closed to new messages. `removing` means that part of its data is gone, so it
    cannot be reopened; removal resumes at key `left_from`. `held` counts decided messages in hold queues, and is 0
    unless the queue is key-ordered. `queue_count` is the count that the topic was created with.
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
    options: TopicOptions = NO_OPTIONS
    split: Split | None = None
    redriven_until: int = 0
    """The offset after the last redriven entry.

    A lease from this offset on need not look for entries of other groups.
    """
    mirrored: bool = False
    """Whether a mirror has ever written to this queue or to one that was split from it."""
    dated: int = 0
    dated_bytes: int = 0
    """The number and size of the delayed messages that have a `DelayedState.published_ms`."""
    trimmed_ms: int = 0
    """When the last removed message became visible, or 0 if that is unknown.

    No command's result may depend on this field, because a replica that ran a version before 15 lacks it.
    """
    purges: Purges | None = None
    redriven: int = 0
    redriven_from: int = 0
    """How many visible offsets hold redriven copies, and an offset below which none of those lies.

    Stored data: copies from before state machine version 21 are not counted.
    """
    read_ranges: tuple[tuple[int, int], ...] = ()
    """The ranges of offsets that the queue's former groups had read; see `consumption.read_ranges`.

    They derive from `CursorState.skipped`, so no command's result may depend on them.
    """


class Source(Struct, frozen=True):
    """The origin of a batch: the location of its bytes, its frame's identity, and its position in that frame.

    `priorities` is as in `Batch` until the records are visible, and empty in a queue entry.
    """

    reference: Reference
    instance: int
    sequence: int
    first_position: int
    priorities: bytes = b""
    origin: Origin | None = None
    """Set for a mirrored batch, which keeps the identity and position of the original."""
    is_plain: bool = False
    """Whether the batch is known to have been published outside a transaction. The leader uses this only to choose
    which messages to keep unread. No command's result may depend on it, because a replica that ran a version before 12
    has False here.
    """


class Redrive(Struct, frozen=True):
    """Marks a queue entry as appended again for one group. Only that group receives it; see `in_flight.is_for`.

    Redriven dead letters keep the `replay_epoch` in which they failed. Otherwise an inbox that had applied the messages
    before the replay would skip them.

    If `attempts` is set, the entry is the retry of a message that a consumer has sent back that many times; see
    `consumption.offsets`. `visible_ms` is then the visible time of the entry in which the message first failed.

    If `repair_ms` is set, the entry is a repair: the group had already finished the messages, which first became
    visible at `repair_ms`. The state machine only passes `repair_ms` and `skip_held` on to consumers.

    If `distance` is set, each message of the entry first stood that many offsets earlier in this queue.
    """

    group_number: int
    redrive_id: int
    replay_epoch: int = 0
    attempts: int = 0
    visible_ms: int = 0
    repair_ms: int = 0
    skip_held: bool = False
    distance: int = 0


class QueueEntry(Struct, frozen=True):
    """Maps offsets [first_offset, first_offset + count) to the `selected` records of one batch (empty: all).

    On a key-ordered queue, `key_hashes` has eight big-endian bytes for each of those records. Otherwise it is empty.
    """

    first_offset: int
    count: int
    selected: bytes
    visible_ms: int
    source: Source
    key_hashes: bytes = b""
    redrive: Redrive | None = None


class DelayedState(Struct, frozen=True):
    """Records of one batch that wait for the same delivery time. `key_hashes` is as in QueueEntry."""

    topic: str
    selected: bytes
    source: Source
    key_hashes: bytes = b""
    published_ms: int = 0
    """When the batch was published or prepared; 0 if it was delayed before state machine version 15."""
    added_index: int = 0
    """The entry that last added records, by a publish or a commit; 0 before state machine version 15."""


class DelayedId(Struct, frozen=True):
    """The index entry of a message that is or was delayed: its topic, and the parts of its DelayedState's key."""

    topic: str
    queue_id: bytes
    due_ms: int
    index: int
    batch: int
    cancelled: bool = False


class PurgedSpan(Struct, frozen=True):
    """The one index entry of `count` purged delayed messages with consecutive ids."""

    entry: DelayedId
    count: int


class HoldState(Struct, frozen=True):
    """A message in its key's hold queue: either in doubt, or decided and `held` behind one that is in doubt."""

    held: bool


class HeldState(Struct, frozen=True):
    """Decided records of one batch that wait in hold queues."""

    topic: str
    selected: bytes
    source: Source


class HalfState(Struct, frozen=True):
    """A half batch. A record that is neither committed nor rolled back is in doubt.

    `decisions` counts its decision keys, and `next_check_ms` is 0 once nothing is in doubt. `delayed` and
    `ordered_by_key` mean that delivery times and key hashes are stored for it. `asked` is the recipient of the last
    check, or "" if no producer was connected. `unanswered` counts checks since the last answer, and `unknown` counts
    answers that left it in doubt. A participant asks its `coordinator` at `next_check_ms`.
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
    inherited: Inherited = Inherited.NO


class CoordinatorState(Struct, frozen=True):
    """A coordinator's participants, and how many of them have not confirmed the decision yet."""

    participants: tuple[Participant, ...]
    unconfirmed: int


class VersionState(Struct, frozen=True):
    """The state machine version that every member of the shard supports."""

    version: int


class Jump(Struct, frozen=True):
    """A jump of the shard's time at entry `index`, over a period that no node has measured."""

    index: int
    from_ms: int
    to_ms: int
    grace_ms: int | None = None
    """How long the delayed messages wait that the jump has made due; None before state machine version 15."""


class ClockState(Struct, frozen=True):
    """The jumps that were not undone, oldest first, and the last step.

    `highest_ms` is what `jumps.rising_ms` had reached at that step; 0 if the time has never stepped back.
    `back_index` is the entry of the last step back, and `lowest_ms` the lowest time that any step back has reached.
    """

    jumps: tuple[Jump, ...] = ()
    from_ms: int = 0
    to_ms: int = 0
    highest_ms: int = 0
    back_index: int = 0
    lowest_ms: int = 0


class FenceState(Struct, frozen=True):
    """Makes the shard reject a coordinator's frame until `deadline_ms`, because a participant was told to roll back."""

    deadline_ms: int


class TimesState(Struct, frozen=True):
    """The delivery times of a half batch: eight big-endian bytes per record, 0 for immediate delivery."""

    packed: bytes


class KeyHashesState(Struct, frozen=True):
    """The key hashes of a half batch: eight big-endian bytes per record."""

    packed: bytes


class DecisionState(Struct, frozen=True):
    """Who decided the `selected` records, and when."""

    decided_by: str
    time_ms: int
    selected: bytes


class FrameBatch(Struct, frozen=True):
    """A batch of a stored frame: the fields that identify a duplicate, and the reply to repeat.

    `moved_to` is the queue that its visible records went to, if that is not `queue`.
    """

    topic: str
    queue: int
    times_crc32: int
    source: Source
    first_offset: int = 0
    visible_count: int = 0
    moved_to: int | None = None


class ExpiringFrames(Struct, frozen=True):
    """The value of an ENTRY_FRAMES timer. The `Mark` of any other timer decodes as an empty list."""

    frame_keys: tuple[bytes, ...] = ()


class FrameState(Struct, frozen=True):
    """The deduplication record of a frame. `halves_left` counts its unexpired half batches (0 for a publish).

    `cross_shard_crc32` is the checksum of its coordinator or participant list, or 0 if it has neither. `request_id`
    names the RequestState that expires with this record, if any, and `record_request_ids` does the same if each message
    of the frame has its own request id.
    """

    prepared: bool
    deadline_ms: int
    producer_group: str
    principal: str
    batches: tuple[FrameBatch, ...]
    halves_left: int = 0
    cross_shard_crc32: int = 0
    request_id: str = ""
    record_request_ids: tuple[str, ...] = ()


class SourceState(Struct, frozen=True):
    """The lowest fencing token that a source may use on a topic, and the token and rows of its last shipment."""

    token_min: int
    token: int
    rows: bytes


class RequestState(Struct, frozen=True):
    """The content hash of a principal's request, and the identity of the frame that stored it.

    `record` is its position in that frame, if the frame has a request for each record.
    """

    fingerprint: bytes
    identity: Identity
    record: int = 0


class OffsetState(Struct, frozen=True):
    """Marks a cursor whose group consumes by offsets; see `consumption.offsets`.

    `has_offset` is false until the consumer has reported an offset, and the cursor then only holds a lock. `reset_ms`
    is the last reset that the consumer has followed.
    """

    has_offset: bool
    reset_ms: int = 0
    claimed_until_ms: int = 0
    holder: int = 0
    locked_until_ms: int = 0


class Reapplied(Struct, frozen=True):
    """How far the range of a reset has been appended again, and how many of its messages were left out as overtaken."""

    reset_ms: int
    next_offset: int
    overtaken: int = 0


class CursorState(Struct, frozen=True):
    """A group's position on a queue. Offsets from `next_offset` on were never leased. The counts are of messages.

    Below `next_offset`, an offset outside every in-flight range is acknowledged or a dead letter. `lease_last` is the
    newest lease token. On a key-ordered queue, `behind` counts messages that wait for a key lock, and `multi_per_key`
    means that some lease may have held several messages of one key.

    `reset_ms` identifies the last reset, which ended leases with tokens up to `lease_at_reset`. While `clearing_from`
    is set, the state from before that reset is being removed, resuming at that key. `epochs` holds (offset, epoch)
    pairs in ascending order: the replay epoch of the messages from that offset up to the next pair.

    `unhandled` has the ranges of offsets that may have been finished without being handled, and `filter_id` identifies
    the filter under which the group passed the other offsets; see `consumption.unhandled`.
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
    multi_per_key: bool = False
    reset_ms: int = 0
    lease_at_reset: int = 0
    clearing_from: bytes = b""
    epochs: tuple[tuple[int, int], ...] = ()
    unhandled: tuple[tuple[int, int], ...] = ()
    filter_id: int = 0
    offsets: OffsetState | None = None
    skipped: tuple[tuple[int, int], ...] = ()
    """The ranges of offsets that the group has certainly passed without a lease.

    Like `unhandled`, they may differ between replicas, so no command's result may depend on them.
    """
    reached_offset: int | None = None
    """No offset at or above this one was delivered before the last reset or switch to leases. None if unknown."""
    followed_until: int = 0
    """Offsets below this one may have been finished at another site. No command's result may depend on this field."""
    is_provisional: bool = False
    """The cursor only holds messages for the group's first consumer; see `consumption.provisional`."""
    is_turn_of_new: bool = False
    """The next lease takes new messages before due ones; see `consumption.lease`."""
    is_departing: bool = False
    """The group has left the topic. The cursor goes once its state is cleared; see `consumption.departure`."""
    inherited: tuple[tuple[int, int], ...] = ()
    """Pairs of a group number and an offset: what was redriven for that group below the offset is also for this one."""
    bounded_epochs: tuple[tuple[int, int], ...] = ()
    """Like `epochs`, for the resets that have reapplied only a range; see `consumption.replay_epoch`."""
    reapplied: Reapplied | None = None
    """The last such range; see `consumption.reapplying`."""
    skip_horizon_ms: int | None = None
    """See `consumption.skip_horizon`. None until it is first needed.

    It derives from `unhandled` and `skipped`, so a command may only pass it on.
    """
    reruns: tuple[tuple[int, int], ...] = ()
    """See `consumption.reruns`. These ranges derive from `unhandled` too."""


class KeptEpochs(Struct, frozen=True):
    """The replay epochs of a group that has left the topic, for the cursor that it gets if it returns."""

    epochs: tuple[tuple[int, int], ...]
    bounded_epochs: tuple[tuple[int, int], ...] = ()


WAITS_FOR_KEY = 0
"""The `due_ms` of a range that waits for key locks, and not for a time. It has no lease, timer or waiting key."""


class InFlightRange(Struct, frozen=True):
    """An in-flight range: messages of a group that share attempt, lease and due time.

    Bit n of `outstanding` is offset `first_offset` + n, and the ranges of a group never overlap. The range is leased
    until `due_ms`, or, if `lease` is 0, waits until `due_ms`. See WAITS_FOR_KEY for a range without a time.

    `attempt` counts the deliveries that were not refunded, including the current lease. `refund_expired` means that an
    expiry of this lease is refunded. `suspect` means that an earlier lease expired and was refunded, so the messages
    are leased singly. With `no_backoff`, the messages are due as soon as this lease expires.
    """

    first_offset: int
    outstanding: bytes
    attempt: int
    lease: int
    due_ms: int
    consumer: int
    refund_expired: bool = False
    suspect: bool = False
    no_backoff: bool = False
    reason: str = ""
    """Why the last attempt failed.

    No command's result may depend on this field, because a replica that ran a version before 13 lacks it.
    """
    is_postponed: bool = False
    """Whether the range waits at its handler's request, and not after a failure."""
    postponed_until_ms: int = 0
    """When its last postponement ended, once it has been leased again. No command's result may depend on this field."""

    @property
    def waits_for_key(self) -> bool:
        """Whether the range waits for key locks. The hot path compares with WAITS_FOR_KEY, which saves the call."""
        return self.due_ms == WAITS_FOR_KEY


class DeadState(Struct, frozen=True):
    """Dead letters from one queue entry. Bit n of `outstanding` is offset `first_offset` + n."""

    first_offset: int
    outstanding: bytes
    attempts: int
    reason: str
    time_ms: int
    entry: QueueEntry
    is_compacted: bool = False
    """Whether `entry` refers to a copy of only these records, and not to their original batch."""


class NodeState(Struct, frozen=True):
    """Metadata shard: a node. `changed` is the index of its last stage change.

    `digest` is the hash of its newest join token's secret (empty for a bootstrap member), and `redeemed` means that
    this token was used. `key_digest` is the hash of the public key that last redeemed a token.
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
    """Metadata shard: a node operation. `by` is the new node of a replacement. `ended_ms` is 0 until it ends."""

    kind: OperationKind
    node: str
    by: str
    principal: str
    begun_ms: int
    stage: OperationStage
    ended_ms: int = 0
    text: str = ""


class NewestOperation(Struct, frozen=True):
    """Metadata shard: the most recent operation, which is the only one that can be running."""

    operation: int


class EpochStart(Struct, frozen=True):
    """An epoch, and the time of the last entry that survived into it. `end_ms` is 0 if that is unknown.

    A backup holds all shards at one instant. A recovery cuts each at another point, so it also has `shard_ends_ms`.
    """

    epoch: int
    end_ms: int = 0
    shard_ends_ms: tuple[int, ...] = ()


class EpochState(Struct, frozen=True):
    """The epoch, in Unix milliseconds, and the index after which the shard's log continues in it."""

    epoch: int = 0
    base_index: int = 0
    starts: tuple[EpochStart, ...] = ()
    """In the metadata shard: the epochs that the data has passed through, oldest first. No command reads them."""
