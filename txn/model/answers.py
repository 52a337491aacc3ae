"""The results of queries. Bit sets are integers.

Nodes exchange some of these structs in positional form, so a new field goes at the end and has a default.
"""

from collections.abc import Iterable

from tallymq.txn.model.bits import full
from tallymq.txn.model.commands import Confirmation, Resolution
from tallymq.txn.model.types import (
    NO_OPTIONS,
    Coordinator,
    DeliveryStage,
    GroupOptions,
    Inherited,
    NodeStage,
    OperationKind,
    OperationStage,
    Overtaken,
    Reference,
    Role,
    Struct,
    TopicOptions,
    TopicPolicy,
    TransactionState,
)


class TopicInfo(Struct, frozen=True, repr_omit_defaults=True):
    """A topic, as stored in the metadata shard.

    `deletion` is the index of the deletion in progress (0: none), and `confirmed` means that it is final. With
    `ordered_by_key`, messages with the same key become visible in the order they were stored. `earlier_counts` has
    the queue count before each time that queues were added.
    """

    name: str
    topic_id: int
    queue_shards: tuple[int, ...]
    retention_ms: int
    retention_bytes: int
    deleting: bool
    deletion: int
    confirmed: bool
    ordered_by_key: bool
    options: TopicOptions = NO_OPTIONS
    earlier_counts: tuple[int, ...] = ()


class GroupInfo(Struct, frozen=True, repr_omit_defaults=True):
    """A consumer group's settings; `policies` override them on single topics. See GroupState for the options."""

    name: str
    attempts_max: int
    lease_ms: int
    backoff_ms_min: int
    backoff_ms_max: int
    policies: tuple[TopicPolicy, ...] = ()
    options: tuple[GroupOptions, ...] = ()
    options_version: int = 0


class GroupRecord(Struct, frozen=True, repr_omit_defaults=True):
    """One shard's record of a group name. `info` holds the group's settings, or None if it was deleted.

    `deletion` is the metadata shard index of the name's last deletion (0: none). `leaving` means that the deleted
    group's state is still being removed from this shard. Deletions up to `forgotten` no longer count on this shard.
    """

    name: str
    info: GroupInfo | None
    deletion: int
    leaving: bool
    forgotten: int = 0


class QueueInfo(Struct, frozen=True, repr_omit_defaults=True):
    """A queue of this shard. Offsets [first_offset, next_offset) are visible; `held` counts messages in hold queues."""

    topic: str
    queue: int
    topic_id: int
    queue_count: int
    first_offset: int
    next_offset: int
    in_doubt: int
    delayed: int
    record_bytes: int
    retention_ms: int
    retention_bytes: int
    dropping: bool
    ordered_by_key: bool
    held: int
    options: TopicOptions = NO_OPTIONS
    split_count: int = 0
    """On a key-ordered topic that has grown, the number of queues that this queue spreads keys over."""
    delayed_bytes: int = 0
    """The size of the delayed messages. Only `queries.delayed.with_size` sets it."""
    redriven: int = 0
    """How many of the visible offsets hold a copy that was appended again for one group."""


class GroupQueueInfo(Struct, frozen=True):
    """A group's position on a queue.

    `floor_offset` is the ack watermark: every offset below it is acknowledged or a dead letter. Offsets from
    `next_offset` on were never leased. `behind` counts messages that wait for a key lock on a key-ordered queue.
    """

    group: str
    topic: str
    queue: int
    floor_offset: int
    next_offset: int
    leased: int
    waiting: int
    dead_letters: int
    behind: int
    is_unstarted: bool = False
    """The group's first consumer has yet to choose where it starts."""


def offsets_within(ranges: Iterable[tuple[int, int]], start: int, end: int) -> int:
    """Return how many of the offsets [start, end) lie in some ranges, each given by its first offset and its end."""
    return sum(max(min(after, end) - max(first, start), 0) for first, after in ranges)


class QueuePlan(Struct, frozen=True):
    """The plan of a reset for one queue: the group's ack watermark and next offset, and the offset that it moves to."""

    queue: int
    first_offset: int
    end_offset: int
    floor_offset: int
    next_offset: int
    target_offset: int
    is_trimmed: bool = False
    """For a reset to a time: messages that may be from that time or later are gone."""
    until_offset: int | None = None
    """If only a range is reapplied, its end. The group then stays where it is."""
    others_redrives: tuple[tuple[int, int], ...] = ()
    """The first offset and the end of each range that was redriven for other groups. No count includes them."""
    read_offset: int | None = None
    """The group has never got a message from this offset on. None if that is unknown."""
    overtaken: int = 0
    """How many messages the last reapplied range has left out."""
    split_offset: int = 0
    """On a key-ordered topic that has grown, the messages below this offset may have keys that are in added queues."""
    has_unhandled: bool = False
    """Whether the group may have left a message from the target on unhandled, and handled a later one."""

    @property
    def epoch_end_offset(self) -> int:
        """Where a new replay epoch would end."""
        return min(each for each in (self.until_offset, self.read_offset, self.end_offset) if each is not None)

    @property
    def reapplied(self) -> int:
        """How many messages would get a new replay epoch."""
        return self._messages_between(self.target_offset, self.epoch_end_offset)

    @property
    def replayed(self) -> int:
        """How many messages below the group's cursor will be delivered again."""
        end = self.next_offset if self.until_offset is None else min(self.next_offset, self.until_offset)
        return self._messages_between(self.target_offset, end)

    @property
    def skipped(self) -> int:
        """An upper bound on the unfinished messages that the group will not get."""
        return self._messages_between(self.floor_offset, self.target_offset) if self.until_offset is None else 0

    def _messages_between(self, start: int, end: int) -> int:
        return max(end - start, 0) - offsets_within(self.others_redrives, start, end)


class GroupPosition(Struct, frozen=True):
    """Identifies a group's position on one queue."""

    group: str
    topic: str
    topic_id: int
    queue: int


class DeadLetterInfo(Struct, frozen=True):
    """A dead letter. `record` is its number within the batch at `reference`, and `position` within its frame."""

    topic: str
    queue: int
    offset: int
    attempts: int
    reason: str
    time_ms: int
    reference: Reference
    record: int
    instance: int
    sequence: int
    position: int
    overtaken: Overtaken = Overtaken.UNKNOWN


class DelayedInfo(Struct, frozen=True, order=True):
    """A delayed message: record `record` of batch `batch` in Raft entry `index`. These sort by delivery time."""

    due_ms: int
    queue: int
    index: int
    batch: int
    record: int
    message_id: bytes = b""


class DecisionInfo(Struct, frozen=True):
    """One decision on the `bits` of a half batch. `answered_by` names the producer if a check decided them."""

    decided_by: str
    time_ms: int
    bits: int
    answered_by: str = ""


class CheckQueue(Struct, frozen=True):
    """The check queue of one producer group and principal, and the due time of its next check."""

    producer_group: str
    principal: str
    next_check_ms: int


class UndeliveredDecision(Struct, frozen=True):
    """A decision to send to one participant, and the confirmation to propose once it has been applied there."""

    confirmation: Confirmation
    resolution: Resolution


class InquiryQueue(Struct, frozen=True):
    """The queue of participants whose coordinators are on `shard`, and the due time of its next inquiry."""

    shard: int
    next_ms: int


class HalfInfo(Struct, frozen=True):
    """A half batch. `next_check_ms` is 0 once nothing is in doubt. Some queries leave `decisions` empty.

    `asked` is the recipient of the last check, or "" if no producer was connected. `unanswered` counts checks since the
    last answer, and `unknown` counts answers that left transactions in doubt. The check times are 0 before the first
    check. `coordinator` is set for a participant.
    """

    index: int
    batch: int
    reference: Reference
    in_doubt: int
    committed: int
    rolled_back: int
    instance: int
    sequence: int
    first_position: int
    topic: str
    queue: int
    producer_group: str
    principal: str
    prepared_ms: int
    checks: int
    next_check_ms: int
    decisions: tuple[DecisionInfo, ...]
    first_check_ms: int = 0
    last_check_ms: int = 0
    asked: str = ""
    unanswered: int = 0
    unknown: int = 0
    role: Role = Role.ALONE
    coordinator: Coordinator | None = None
    inherited: Inherited = Inherited.NO

    @property
    def transactions(self) -> int:
        """One bit per transaction. A transaction of several records is represented by its first record."""
        if self.role is Role.ALONE:
            return full(self.reference.count)
        return 0 if self.role is Role.SIBLING else 1

    @property
    def transactions_in_doubt(self) -> int:
        """The bits of `transactions` that are undecided."""
        return self.in_doubt & self.transactions

    def state(self, bit: int) -> TransactionState:
        """Return the state of one transaction of the batch."""
        if self.committed >> bit & 1:
            return TransactionState.COMMITTED
        if self.rolled_back >> bit & 1:
            return TransactionState.ROLLED_BACK
        return TransactionState.IN_DOUBT


class MessageInfo(Struct, frozen=True):
    """A message's location: record `record` of the batch at `reference`. `half` is set if it was prepared."""

    topic: str
    queue: int
    reference: Reference
    record: int
    instance: int
    sequence: int
    position: int
    half: HalfInfo | None


class GroupDelivery(Struct, frozen=True):
    """A message's delivery status for a group.

    `time_ms` is the end of the lease, the time of the next attempt, or the time it became a dead letter.
    """

    group: str
    stage: DeliveryStage
    attempts: int = 0
    time_ms: int = 0
    reason: str = ""
    """Why the message's last attempt failed."""
    detail: str = ""
    """Explains the stage."""
    paused: bool = False
    replay_epoch: int = 0


class MessageDelivery(Struct, frozen=True):
    """A visible message and its delivery status for each group with a position on its queue (at most 64)."""

    offset: int
    visible_ms: int
    groups: tuple[GroupDelivery, ...]
    queue: int | None = None
    """The queue in which the message became visible, if that differs from the queue that it was prepared for."""


class NodeInfo(Struct, frozen=True):
    """A node in the registry. Its addresses are empty until it joins.

    `changed` is the index of its last stage change. `expires_ms` is the expiry of its newest join token (0: it had
    none), and `key_digest` is the SHA-256 of the key that it joined with.
    """

    name: str
    stage: NodeStage
    zone: str
    client_address: str
    peer_host: str
    peer_port: int
    changed: int
    expires_ms: int
    key_digest: bytes


class OperationInfo(Struct, frozen=True):
    """A node operation. `by` is the new node of a replacement, else empty. `ended_ms` is 0 until it ends.

    It is complete once the shards have a replica on `node_to_add` and none on `node_to_remove`; "" sets no
    such condition. `waits_for` is the node that must redeem its join token first, or "".
    """

    operation: int
    kind: OperationKind
    node: str
    by: str
    principal: str
    begun_ms: int
    stage: OperationStage
    ended_ms: int
    text: str
    node_to_add: str
    node_to_remove: str
    waits_for: str
