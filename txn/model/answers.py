"""What queries answer. Offsets, counts and times as everywhere; bit sets are integers.

Nodes tell each other some of it by position: new fields come last, with a default.
"""

from __future__ import annotations

from tallymq.txn.model.bits import full
from tallymq.txn.model.commands import Confirmation, Resolution
from tallymq.txn.model.types import (
    Coordinator,
    NodeStage,
    OperationKind,
    OperationStage,
    Reference,
    Role,
    StandingStage,
    Struct,
    TopicPolicy,
    TransactionState,
)


class TopicInfo(Struct, frozen=True):
    """A topic, from the metadata shard. `deletion` names the present deletion (0: none), `confirmed`: it is final.

    `ordered_by_key`: messages of one key become visible in the order they were stored in.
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


class GroupInfo(Struct, frozen=True, repr_omit_defaults=True):
    """A consumer group's settings; `policies` override them on single topics."""

    name: str
    attempts_max: int
    lease_ms: int
    backoff_ms_min: int
    backoff_ms_max: int
    policies: tuple[TopicPolicy, ...] = ()


class GroupCopy(Struct, frozen=True):
    """What a shard knows of a name of groups: the settings of the group there is, None where it was deleted.

    `deletion`: index of the metadata shard at which one was last deleted, 0 if none was. `leaving`: what is left of it
    here is being removed.
    """

    name: str
    info: GroupInfo | None
    deletion: int
    leaving: bool


class QueueInfo(Struct, frozen=True):
    """A queue of this shard. Offsets [first_offset, next_offset) are visible; `held`: how many wait in lines."""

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


class GroupQueueInfo(Struct, frozen=True):
    """A group on a queue: below `floor_offset` all is acknowledged or dead, from `next_offset` nothing was leased.

    `behind`: wait for another message of their key, on a queue that is ordered by key.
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


class Seat(Struct, frozen=True):
    """A group's place on a queue."""

    group: str
    topic: str
    topic_id: int
    queue: int


class DeadLetterInfo(Struct, frozen=True):
    """A message given up. `record` is its number within the batch at `reference`, `position` within its frame."""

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


class DecisionInfo(Struct, frozen=True):
    """How which transactions of a half batch were decided, when; `answered_by`: who answered, if it was a check."""

    decided_by: str
    time_ms: int
    bits: int
    answered_by: str = ""


class CheckLine(Struct, frozen=True):
    """What waits for checks that the producers of one group and principal may answer: when the next is due."""

    producer_group: str
    principal: str
    next_check_ms: int


class Telling(Struct, frozen=True):
    """What one participant is to be told, and what is to be confirmed once it is decided so."""

    confirmation: Confirmation
    resolution: Resolution


class InquiryLine(Struct, frozen=True):
    """What waits to ask coordinators on one shard: when the next is due."""

    shard: int
    next_ms: int


class HalfInfo(Struct, frozen=True):
    """A half batch. `next_check_ms` is 0 once nothing is in doubt. `decisions` is empty in `line_due`.

    `asked`: whom the last check went to, "" if there was nobody; `unanswered`: checks since the last answer; `unknown`:
    answers that left something in doubt. The times of the checks are 0 before the first. `role`: whose decision it
    waits for; `coordinator`: of a participant.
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

    @property
    def transactions(self) -> int:
        """The bits that stand for a transaction each: of one over several records the first, where it begins."""
        if self.role is Role.ALONE:
            return full(self.reference.count)
        return 0 if self.role is Role.FOLLOWER else 1

    @property
    def transactions_in_doubt(self) -> int:
        """Those of them that nobody has decided."""
        return self.in_doubt & self.transactions

    def state(self, bit: int) -> TransactionState:
        """Return what became of one transaction of the batch."""
        if self.committed >> bit & 1:
            return TransactionState.COMMITTED
        if self.rolled_back >> bit & 1:
            return TransactionState.ROLLED_BACK
        return TransactionState.IN_DOUBT


class MessageInfo(Struct, frozen=True):
    """Where a message is: record `record` of the batch at `reference`; `half` if it was prepared."""

    topic: str
    queue: int
    reference: Reference
    record: int
    instance: int
    sequence: int
    position: int
    half: HalfInfo | None


class GroupStanding(Struct, frozen=True):
    """Where a message stands with a group. `time_ms`: end of the lease, next attempt, or when it was given up."""

    group: str
    stage: StandingStage
    attempts: int = 0
    time_ms: int = 0
    reason: str = ""


class MessageStanding(Struct, frozen=True):
    """A visible message, and where it stands with each group that has a place on its queue (at most 64)."""

    offset: int
    visible_ms: int
    groups: tuple[GroupStanding, ...]


class NodeInfo(Struct, frozen=True):
    """A node of the registry; addresses are empty and 0 until it joined. `changed`: index of its last change of stage.

    `expires_ms` is when its newest token ends (0: it had none), `key_digest` SHA-256 of the key it joined with.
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
    """An operation. `by` is the new node of a replacement, else empty; `ended_ms` is 0 until it ended.

    It is complete once every shard holds a copy on `wants` and none on `unwanted` ("" where it wants nothing of that
    kind); `waits_for`: the node whose token must be redeemed first ("" when none).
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
    wants: str
    unwanted: str
    waits_for: str
