"""The commands of the state machine. Every command is replicated before it is applied.

Applying a command never fails: `machine.apply` returns a result or a named rejection (see `outcomes`). The codec
derives protobuf names from the class and field names here, so they must not change. A new command or field needs a row
in `versions.TABLE`.
"""

from typing import ClassVar

from tallymq.txn.model.access import AccessKey, Grant
from tallymq.txn.model.audit import AuditRecord
from tallymq.txn.model.layout import AddedShard, Layout
from tallymq.txn.model.mirror import Checkpoint, Copy, Mirror
from tallymq.txn.model.types import (
    NO_OPTIONS,
    Batch,
    Coordinator,
    GroupOptions,
    Identity,
    Participant,
    QueueTarget,
    Quotas,
    Request,
    Reset,
    Shipment,
    Struct,
    TopicOptions,
    TopicPolicy,
)
from tallymq.txn.model.webhook import Webhook, WebhookSecret

NODES_MAX_DEFAULT = 5
"""The node limit if a command states none. A higher limit needs state machine version 9, because older versions would
ignore it and reject a command that the other replicas accept."""
OPERATOR = "operator"
"""The prefix of `Decide.decided_by` for an operator's decision. It is stored in logs, so it cannot change."""
ANY_PRINCIPAL = "\0"
"""As `Decide.principal`: the decisions apply to the group's transactions, whichever principal prepared them."""


class BaseCommand(Struct, frozen=True):
    """The properties that a command declares for the node. They are class variables and are never stored."""

    adds_data: ClassVar[bool] = False
    """The command stores new messages, topics, queues or groups.

    A node that is low on disk space rejects such commands first.
    """
    frees_space: ClassVar[bool] = False
    """The command lets disk space be reclaimed, so a nearly full node still accepts it.

    Node operations are included: they are few and small, and adding a node is the remedy when every disk is full.
    """
    may_defer_replication: ClassVar[bool] = False
    """The command is plain message traffic, so followers of the metadata shard need not receive it promptly."""


class Barrier(BaseCommand, frozen=True, tag=0):
    """A no-op. Its result proves that the proposer was still the leader, so a read after it is linearizable."""


class RaiseVersion(BaseCommand, frozen=True, tag=31):
    """Record that every member of the shard supports this state machine version. Later members must support it too."""

    version: int

    frees_space = True


class StepTime(BaseCommand, frozen=True, tag=240):
    """The shard's time has stepped, ahead or back. This is the first command of the first entry with the new time."""

    from_ms: int
    to_ms: int


class RecordAudit(BaseCommand, frozen=True, tag=95):
    """Metadata shard: add records to the audit log.

    The log keeps at most `records_max` changes and `records_max` denials, each for `kept_ms`.
    """

    records: tuple[AuditRecord, ...]
    kept_ms: int
    records_max: int

    frees_space = True


class Expire(BaseCommand, frozen=True, tag=9):
    """Fire at most `limit` timers that are due at the entry's timestamp."""

    limit: int


# MQTT


class OpenMqttSession(BaseCommand, frozen=True, tag=140):
    """Metadata shard: give a session to a connection. `will` is empty if it has none.

    `principal` and `client_id` describe the session in listings. They need state machine version 12.
    """

    session: bytes
    tenant: str
    server: int
    connection: int
    clean_start: bool
    expiry_ms: int
    will: bytes
    will_delay_ms: int
    principal: str = ""
    client_id: str = ""

    may_defer_replication = True


class DeleteMqttSession(BaseCommand, frozen=True, tag=182):
    """Metadata shard: delete a session with its wills, and evict the connection that holds it."""

    session: bytes

    frees_space = True


class SaveMqttSession(BaseCommand, frozen=True, tag=141):
    """Metadata shard: store the progress of a connection's session."""

    server: int
    connection: int
    sequence: int
    progress: bytes

    may_defer_replication = True


class CloseMqttSession(BaseCommand, frozen=True, tag=142):
    """Metadata shard: end a connection. An empty `progress` keeps the stored one."""

    server: int
    connection: int
    expiry_ms: int
    with_will: bool
    progress: bytes

    may_defer_replication = True


class DropMqttServer(BaseCommand, frozen=True, tag=143):
    """Metadata shard: end up to `limit` connections of a node or gateway that is gone."""

    server: int
    limit: int


class RetainMqttMessage(BaseCommand, frozen=True, tag=144):
    """Metadata shard: set the retained message of an MQTT topic name. An empty `message` deletes it."""

    topic: str
    name: str
    message: bytes
    expiry_ms: int

    adds_data = True


class SweepMqtt(BaseCommand, frozen=True, tag=145):
    """Metadata shard: delete these wills, and up to `limit` each of expired values and a topic's retained messages."""

    wills: tuple[bytes, ...]
    topic_id: int
    limit: int

    frees_space = True


# Messages and transactions


class Publish(BaseCommand, frozen=True, tag=1):
    """Store a frame of messages that are visible at once, or at their delivery times."""

    identity: Identity
    producer_group: str
    principal: str
    batches: tuple[Batch, ...]

    adds_data = True
    may_defer_replication = True


class Prepare(BaseCommand, frozen=True, tag=2):
    """Store a frame of half messages. Each record is a separate transaction."""

    identity: Identity
    producer_group: str
    principal: str
    batches: tuple[Batch, ...]
    check_after_ms: int

    adds_data = True
    may_defer_replication = True


class CancelDelayed(BaseCommand, frozen=True, tag=51):
    """Remove a delayed message before it is due. `message_id` has 16 bytes."""

    message_id: bytes

    frees_space = True


class Decision(Struct, frozen=True):
    """The bits of one half batch to commit and to roll back. `instance` and `sequence` must match the stored batch."""

    index: int
    batch: int
    instance: int
    sequence: int
    commit: int
    roll_back: int


class Decide(BaseCommand, frozen=True, tag=3):
    """Commit or roll back transactions of this shard.

    `producer_group` must be the group that prepared them, or empty for an operator. `decided_by` is "call", "check",
    "check WHO" (naming the producer that answered) or "operator NAME: REASON".
    """

    producer_group: str
    principal: str
    decided_by: str
    decisions: tuple[Decision, ...]

    may_defer_replication = True

    @classmethod
    def forced(cls, text: str, decision: Decision) -> Decide:
        """Return an operator's command; `text` is "NAME: REASON". The caller must have authorized the operator.

        The stored command has no flag for this: `by_operator` recognizes it by the empty producer group and the prefix
        of `decided_by`. Every other caller must therefore start `decided_by` with a constant, never with client text.
        """
        return cls("", "", f"{OPERATOR} {text}", (decision,))

    @property
    def by_operator(self) -> bool:
        """Whether `forced` built this command, which may then decide any producer group's transactions."""
        return self.producer_group == "" and self.decided_by.startswith(OPERATOR)


class CheckSent(Struct, frozen=True):
    """A check of one half batch, and the time of its next check.

    `counted` means that it counts as a check; `asked` is the recipient, or "" if no producer was connected. `answered`
    means that this records an answer that left transactions in doubt, rather than a check.
    """

    index: int
    batch: int
    next_check_ms: int
    counted: bool = True
    asked: str = ""
    answered: bool = False


class RecordChecks(BaseCommand, frozen=True, tag=4):
    """Record what the check scheduler did. An operator's "check now" reschedules with `counted` false."""

    checks: tuple[CheckSent, ...]


# Mirrors


class PutMirror(BaseCommand, frozen=True, tag=130):
    """Metadata shard: create or replace a mirror."""

    mirror: Mirror


class DeleteMirror(BaseCommand, frozen=True, tag=131):
    """Metadata shard: delete a mirror."""

    name: str

    frees_space = True


class StoreCopies(BaseCommand, frozen=True, tag=132):
    """Store messages mirrored from `site` and advance the checkpoints, if the position's version is still `version`.

    `copies` has an item for each batch.
    """

    topic: str
    topic_id: int
    queue: int
    site: str
    version: int
    checkpoints: tuple[Checkpoint, ...]
    missed: int
    batches: tuple[Batch, ...]
    copies: tuple[Copy, ...]

    adds_data = True
    may_defer_replication = True


class AdvanceGroup(BaseCommand, frozen=True, tag=133):
    """Move a group forward to `offset`, if its cursor still has `from_offset` and `reset_ms`."""

    group: str
    topic: str
    topic_id: int
    queue: int
    from_offset: int
    reset_ms: int
    offset: int

    frees_space = True


# Cross-shard transactions


class PrepareCoordinator(Prepare, frozen=True, tag=26):
    """Store a frame that forms one transaction together with `participants`, half batches stored before it.

    The decision on the first record of the first batch, by call or by check, applies to the whole transaction.
    """

    participants: tuple[Participant, ...]

    may_defer_replication = False


class PrepareParticipant(Prepare, frozen=True, tag=27):
    """Store a frame of half messages that are decided with `coordinator`, which is stored later and lists them."""

    coordinator: Coordinator

    may_defer_replication = False


class Question(Struct, frozen=True):
    """A participant's request for its transaction's outcome, with the details stored on the participant's shard."""

    participant: Participant
    coordinator: Coordinator
    producer_group: str
    principal: str


class Inquire(BaseCommand, frozen=True, tag=28):
    """On the coordinator's shard: tell participants the state of their transactions.

    If a coordinator is not stored yet, its participant is told to roll back, and the coordinator's frame is rejected if
    it arrives later.
    """

    questions: tuple[Question, ...]


class Resolution(Struct, frozen=True):
    """The decision for one participant. The other fields must match what was prepared."""

    index: int
    batch: int
    coordinator: Coordinator
    producer_group: str
    principal: str
    commit: bool


class Resolve(BaseCommand, frozen=True, tag=29):
    """On a participant's shard: apply the decisions of its coordinators."""

    resolutions: tuple[Resolution, ...]


class Confirmation(Struct, frozen=True):
    """A participant has applied the decision of the coordinator at `index` and `batch`."""

    index: int
    batch: int
    participant: Participant


class Confirm(BaseCommand, frozen=True, tag=30):
    """On the coordinator's shard: stop sending the decision to these participants."""

    confirmations: tuple[Confirmation, ...]


# Request ids


class PublishOnce(Publish, frozen=True, tag=38):
    """Publish, unless this principal has already stored a frame with this request id."""

    request: Request


class PrepareOnce(PrepareCoordinator, frozen=True, tag=39):
    """Prepare one transaction, unless this principal has already stored a frame with this request id."""

    request: Request


class PublishEach(Publish, frozen=True, tag=97):
    """Publish one batch with a request id for each record, unless any of the request ids is already known."""

    requests: tuple[Request, ...]


class Ship(Publish, frozen=True, tag=220):
    """Publish outbox rows to one topic, and remember them under `queue`, the topic's first queue on this shard."""

    topic_id: int
    queue: int
    shipment: Shipment


class FenceSource(BaseCommand, frozen=True, tag=221):
    """Reject a source's shipments to a topic whose fencing token is below `token`.

    `queue` is the topic's first queue on this shard.
    """

    topic: str
    topic_id: int
    queue: int
    source: bytes
    token: int

    adds_data = True
    may_defer_replication = True


class PrepareEach(Prepare, frozen=True, tag=98):
    """Prepare a frame with a request id for each record, unless any of the request ids is already known."""

    requests: tuple[Request, ...]


# Consumption


class JoinGroup(BaseCommand, frozen=True, tag=37):
    """Any shard: give a group a position on each of these queues where it has none. Nothing is leased."""

    group: str
    topic: str
    topic_id: int
    queues: tuple[int, ...]
    start_at_latest: bool
    start_at_ms: int = 0


class Lease(BaseCommand, frozen=True, tag=5):
    """Lease messages of a queue to a consumer: due redeliveries and messages that were never delivered, in turns.

    `key_records_max` limits the messages per key on a key-ordered topic; 0 means 1. With `refund_expired`, an expiry of
    the lease uses no attempt and marks its messages as suspects. A group without a position starts at the first message
    that became visible at or after `start_at_ms`, if that is set. With `no_backoff`, messages are due at once even
    after an expiry that uses an attempt. With `reserves_tokens`, the n-th message of a key, from 0, has the lease token
    plus n as its fencing token, and the next lease's token is higher still.
    """

    group: str
    topic: str
    queue: int
    consumer: int
    records_max: int
    record_bytes_max: int
    lease_ms: int
    start_at_latest: bool
    key_records_max: int = 0
    refund_expired: bool = False
    start_at_ms: int = 0
    no_backoff: bool = False
    reserves_tokens: bool = False

    may_defer_replication = True


class FilteredLease(Lease, frozen=True, tag=50):
    """Lease for a group with a filter, which the leader has evaluated on `count` offsets from `first_offset`.

    Bit n of the packed set `skipped` means that offset `first_offset` + n does not match. New messages are leased only
    from those offsets. `filter_version` must be the group's `options_version`.
    """

    topic_id: int = 0
    filter_version: int = 0
    first_offset: int = 0
    count: int = 0
    skipped: bytes = b""
    skips_nothing: bool = False
    """The filter is another consumer's, and this one does not state it."""


class CommitOffset(BaseCommand, frozen=True, tag=210):
    """Move the cursor of a group that consumes by offsets: forward, or with `may_rewind` in either direction.

    With `is_read`, the consumer commits nothing and only reports that it reads from `offset`. That gives a new group
    its position, and confirms a reset.
    """

    group: str
    topic: str
    topic_id: int
    queue: int
    offset: int
    may_rewind: bool = False
    is_read: bool = False

    frees_space = True
    may_defer_replication = True


class SendBack(BaseCommand, frozen=True, tag=211):
    """For a group that consumes by offsets: deliver a message again after `delay_ms`, or make it a dead letter."""

    group: str
    topic: str
    topic_id: int
    queue: int
    offset: int
    delay_ms: int
    dead_letter: bool = False

    frees_space = True
    may_defer_replication = True


class LockQueue(BaseCommand, frozen=True, tag=212):
    """For a group that consumes by offsets: lock a queue for one consumer for `lock_ms`. 0 releases the lock."""

    group: str
    topic: str
    topic_id: int
    queue: int
    holder: int
    lock_ms: int

    frees_space = True
    may_defer_replication = True


class LeasedRange(Struct, frozen=True):
    """Consecutive offsets of one lease."""

    topic: str
    queue: int
    lease: int
    first_offset: int
    count: int


class Acknowledge(BaseCommand, frozen=True, tag=6):
    """Acknowledge leased messages."""

    group: str
    ranges: tuple[LeasedRange, ...]

    frees_space = True
    may_defer_replication = True


class NegativeAcknowledge(BaseCommand, frozen=True, tag=7):
    """Redeliver leased messages after `delay_ms` (0: the group's backoff), or make them dead letters."""

    group: str
    ranges: tuple[LeasedRange, ...]
    delay_ms: int
    reason: str
    dead_letter: bool


class Extend(BaseCommand, frozen=True, tag=8):
    """Make leases end `lease_ms` from now. With `begin_attempt`, their expiry uses an attempt from now on."""

    group: str
    ranges: tuple[LeasedRange, ...]
    lease_ms: int
    begin_attempt: bool = False


class Release(BaseCommand, frozen=True, tag=35):
    """Give unhandled messages back to the queue: the attempt is refunded and the messages are due at once.

    With `delay_ms`, their handler has run and postponed them by that time.
    """

    group: str
    ranges: tuple[LeasedRange, ...]
    delay_ms: int = 0


# Consumer groups


class PutGroup(BaseCommand, frozen=True, tag=16):
    """Any shard: create a consumer group or update its settings. The metadata shard is the authority.

    With `new_only`, an existing group keeps its settings. `deletion` is the index of the last deletion of this name
    that the proposer knew of; a group from before that deletion must be removed first. The group keeps its topic
    policies, unless `sets_policies` replaces them with `policies`. The group keeps its options, unless
    `options_version` is higher than the stored version.
    """

    name: str
    attempts_max: int
    lease_ms: int
    backoff_ms_min: int
    backoff_ms_max: int
    new_only: bool = False
    deletion: int = 0
    sets_policies: bool = False
    policies: tuple[TopicPolicy, ...] = ()
    options: tuple[GroupOptions, ...] = ()
    options_version: int = 0

    adds_data = True


class PutTopicPolicy(BaseCommand, frozen=True, tag=36):
    """Metadata shard: set a group's policy for one topic, or `remove` it. Other shards get it through PutGroup."""

    name: str
    policy: TopicPolicy
    remove: bool = False

    adds_data = True


class UpdateGroup(BaseCommand, frozen=True, tag=41):
    """Metadata shard: set the options that `changed` names to their values in `options`, and keep the others.

    They apply to `options.topic`, or to the whole group. Other shards get them through PutGroup.
    """

    name: str
    options: GroupOptions
    changed: tuple[str, ...]


class LeaveTopic(BaseCommand, frozen=True, tag=300):
    """Metadata shard: remove a group's policy and options for a topic, and make every shard remove its cursors there.

    Other shards learn of it through CopyDeparture or PutGroup, whichever comes first.
    """

    name: str
    topic: str

    frees_space = True


class CopyDeparture(BaseCommand, frozen=True, tag=301):
    """Any shard: give an existing group the options that record its departure from a topic.

    The fields are as in PutGroup, which a full disk would reject.
    """

    name: str
    deletion: int
    options: tuple[GroupOptions, ...]
    options_version: int

    frees_space = True


class ExpireGroup(BaseCommand, frozen=True, tag=42):
    """Metadata shard: keep a group until `keep_until_ms`, then delete it if it can expire and its time has passed."""

    name: str
    keep_until_ms: int

    frees_space = True


class PutQuotas(BaseCommand, frozen=True, tag=90):
    """Metadata shard: set the fields of a subject's quotas that `changed` names. `create` adds a new tenant."""

    subject: str
    quotas: Quotas
    changed: tuple[str, ...]
    create: bool

    frees_space = True


class PutDefaultQuotas(BaseCommand, frozen=True, tag=92):
    """Metadata shard: change the default quotas of each new "tenant" or "user". `changed` names the fields to set."""

    kind: str
    quotas: Quotas
    changed: tuple[str, ...]

    frees_space = True


class DeleteTenant(BaseCommand, frozen=True, tag=91):
    """Metadata shard: delete a tenant that has no topics. `subject` is its prefix."""

    subject: str

    frees_space = True


class CreateWebhook(BaseCommand, frozen=True, tag=160):
    """Metadata shard: store a new webhook."""

    webhook: Webhook

    adds_data = True


class UpdateWebhook(BaseCommand, frozen=True, tag=161):
    """Metadata shard: change the fields that are not empty. `owner` goes with `url`, and `overlap_ms` with `secret`."""

    id: str
    url: str
    owner: str
    concurrency: int
    timeout_ms: int
    secret: WebhookSecret
    overlap_ms: int

    frees_space = True


class DisableWebhook(BaseCommand, frozen=True, tag=163):
    """Metadata shard: stop a webhook until its next update, unless it has changed since `revision`."""

    id: str
    revision: int

    frees_space = True


class DeleteWebhook(BaseCommand, frozen=True, tag=162):
    """Metadata shard: delete a webhook."""

    id: str

    frees_space = True


class BeginReset(BaseCommand, frozen=True, tag=60):
    """Metadata shard: log a reset, which the queues' shards then carry out. A repeated request id changes nothing."""

    group: str
    topic_id: int
    reset: Reset
    targets: tuple[QueueTarget, ...]

    frees_space = True


class EndReset(BaseCommand, frozen=True, tag=61):
    """Metadata shard: every shard has carried out this reset, or its group or topic is gone."""

    group: str
    topic: str
    reset_ms: int

    frees_space = True


class ResetQueue(BaseCommand, frozen=True, tag=62):
    """Any shard: move a group to `offset` on a queue, unless this reset or a later reset was already applied there.

    The command removes at most `limit` keys of the old state, and a timer removes the rest. `deletion` is as in
    PutGroup. With `reapply`, the messages from `offset` on get a new replay epoch.
    """

    group: str
    deletion: int
    topic: str
    topic_id: int
    queue: int
    offset: int
    reset_ms: int
    reapply: bool
    limit: int
    until_offset: int = 0
    """Stored data: without `spares_unread`, the epoch is a bounded one that ends here."""
    spares_unread: bool = False
    """The epoch ends at `until_offset` or at the group's cursor, whichever is later, and not where the queue does."""

    frees_space = True


class ReapplyRange(BaseCommand, frozen=True, tag=360):
    """Any shard: append the next page of a range again for one group, in the replay epoch `reset_ms`.

    The range is [first_offset, until_offset), and the page is [offset, next_offset). `offsets` are the messages that
    the leader has chosen from the page, and `overtaken` counts those that it has left out. The other fields are as in
    ResetQueue and Redeliver.
    """

    group: str
    deletion: int
    topic: str
    topic_id: int
    queue: int
    offset: int
    reset_ms: int
    first_offset: int
    until_offset: int
    next_offset: int
    offsets: tuple[int, ...]
    checked_offsets: tuple[int, ...]
    overtaken: int


class CopyPosition(BaseCommand, frozen=True, tag=330):
    """Any shard: give a group the position, the unfinished messages and the dead letters of group `like` on a queue.

    If that group has no position there, the group starts at `offset`. The other fields are as in ResetQueue.
    """

    group: str
    deletion: int
    topic: str
    topic_id: int
    queue: int
    offset: int
    reset_ms: int
    like: str


class DeleteGroup(BaseCommand, frozen=True, tag=32):
    """Metadata shard: delete a group. Every shard then removes its state for that group.

    With `leaves_mirrors`, this cluster's mirrors stop following the group. They would otherwise create it again.
    """

    name: str
    leaves_mirrors: bool = False

    frees_space = True


class DropGroup(BaseCommand, frozen=True, tag=33):
    """Any shard: remove the state of a group that was deleted at index `deletion` of the metadata shard.

    It handles about `limit` keys. Repeat it until the result is complete.
    """

    name: str
    deletion: int
    limit: int

    frees_space = True


class DeletedGroup(Struct, frozen=True):
    """A group name, and the index of its last deletion in the metadata shard."""

    name: str
    deletion: int


class ForgetGroups(BaseCommand, frozen=True, tag=43):
    """Any shard: remove the tombstones of the groups that were deleted up to index `until` of the metadata shard.

    `groups` lists all those deletions since the last such command. The command is rejected if this shard has not
    carried out one of them.
    """

    until: int
    groups: tuple[DeletedGroup, ...]

    frees_space = True


class DropDeadLetters(BaseCommand, frozen=True, tag=34):
    """Any shard: delete a group's dead letters on a queue that were dead-lettered by `until_ms`.

    The command starts at the lowest offset and stops at the first dead letter that is newer than `until_ms`. Dead
    letters from one queue entry share a key and are deleted together, at most `limit` keys per command. Repeat it until
    the result is complete.
    """

    group: str
    topic: str
    topic_id: int
    queue: int
    until_ms: int
    limit: int

    frees_space = True


class CompactDeadLetters(BaseCommand, frozen=True, tag=180):
    """Any shard: store copies of a group's dead letters, which then no longer need their original batches.

    Each batch has the records of one span (`dead_letter.spans_of`), and `offsets` the first offset of each, ascending.
    """

    group: str
    topic: str
    topic_id: int
    queue: int
    offsets: tuple[int, ...]
    batches: tuple[Batch, ...]

    adds_data = True


class CountUsage(BaseCommand, frozen=True, tag=181):
    """Any shard: add at most `limit` more keys to the usage counters. Repeat the command until all keys are counted."""

    limit: int


class DiscardDeadLetters(BaseCommand, frozen=True, tag=63):
    """Any shard: delete a group's dead letters at these ascending offsets. Repeating the command changes nothing."""

    group: str
    topic: str
    topic_id: int
    queue: int
    offsets: tuple[int, ...]

    frees_space = True


class RedriveDeadLetters(BaseCommand, frozen=True, tag=64):
    """Any shard: like DiscardDeadLetters, and append the messages to the queue again, for this group only.

    On a key-ordered queue, `key_hashes` has one item per offset. `redrive_id` identifies the operator's whole redrive.
    """

    group: str
    topic: str
    topic_id: int
    queue: int
    offsets: tuple[int, ...]
    key_hashes: tuple[int, ...]
    redrive_id: int
    checked_offsets: tuple[int, ...] = ()
    """For each queue of `growth.family_of`, the offset up to which the leader found no message that overtakes these
    dead letters. A dead letter is not redriven if its key has a message at or after that offset. If this is empty, all
    the dead letters are redriven.
    """


class RetryNow(BaseCommand, frozen=True, tag=280):
    """Any shard: make a group's retrying and postponed messages at [`first_offset`, `end_offset`) due now.

    It examines at most `limit` in-flight ranges. The result says where to go on.
    """

    group: str
    topic: str
    topic_id: int
    queue: int
    first_offset: int
    end_offset: int
    limit: int


class Redeliver(BaseCommand, frozen=True, tag=66):
    """Any shard: append messages that a group has finished to the queue again, for this group only."""

    group: str
    topic: str
    topic_id: int
    queue: int
    offsets: tuple[int, ...]
    redrive_id: int
    marks_repair: bool = False
    """Mark the messages as a repair for consumers (see `state.Redrive`), and also redeliver the dead letters that
    earlier repairs left.
    """
    skip_held: bool = False
    checked_offsets: tuple[int, ...] = ()
    """As in RedriveDeadLetters."""


# Topics and queues


class CreateTopic(BaseCommand, frozen=True, tag=10):
    """Metadata shard: create a topic with one queue for each item of `queue_shards`.

    With `ordered_by_key`, messages with the same key become visible in the order they were stored.
    """

    name: str
    queue_shards: tuple[int, ...]
    retention_ms: int
    retention_bytes: int
    ordered_by_key: bool = False
    options: TopicOptions = NO_OPTIONS

    adds_data = True


class UpdateTopic(BaseCommand, frozen=True, tag=40):
    """Metadata shard: change a topic. `changed` names the fields to set, of this command or of its `options`.

    `queue_shards` must begin with the topic's present queues.
    """

    name: str
    topic_id: int
    changed: tuple[str, ...]
    queue_shards: tuple[int, ...] = ()
    retention_ms: int = 0
    retention_bytes: int = 0
    options: TopicOptions = NO_OPTIONS

    frees_space = True


class DeleteTopic(BaseCommand, frozen=True, tag=11):
    """Metadata shard: start deleting a topic. Its queues are closed, but none is dropped before ConfirmDelete."""

    name: str

    frees_space = True


class UndeleteTopic(BaseCommand, frozen=True, tag=12):
    """Metadata shard: undo a deletion that a shard rejected. A confirmed deletion cannot be undone."""

    name: str
    topic_id: int

    frees_space = True


class ConfirmDelete(BaseCommand, frozen=True, tag=17):
    """Metadata shard: make a deletion final. Every queue is closed with nothing in doubt, and can now be dropped.

    `deletion` is the index of the DeleteTopic that it confirms.
    """

    name: str
    topic_id: int
    deletion: int

    frees_space = True


class RemoveTopic(BaseCommand, frozen=True, tag=13):
    """Metadata shard: free a topic's name after all its queues have been dropped."""

    name: str
    topic_id: int

    frees_space = True


class EnsureQueue(BaseCommand, frozen=True, tag=14):
    """Any shard: create a queue here. If it exists, update its settings and reopen it if it was closed.

    `metadata_index` is the proposer's applied index in the metadata shard when it built this command. `queue_count` is
    the count that the topic was created with, and `grown_count` the present one if queues were added. The `groups` get
    a position at the start of a new queue.
    """

    topic: str
    topic_id: int
    queue: int
    queue_count: int
    retention_ms: int
    retention_bytes: int
    metadata_index: int = 0
    ordered_by_key: bool = False
    options: TopicOptions = NO_OPTIONS
    grown_count: int = 0
    groups: tuple[str, ...] = ()

    # It carries a pause or a shorter retention to the queues. A full disk already rejects CreateTopic.
    frees_space = True


class DropQueue(BaseCommand, frozen=True, tag=15):
    """Any shard: remove a queue and all its state. It is rejected while a transaction on the queue is in doubt.

    It handles at most `limit` keys; repeat it until the result is complete. A limit of 0 only closes the queue, which
    then accepts nothing new and keeps its data. `metadata_index` is as in EnsureQueue.
    """

    topic: str
    topic_id: int
    queue: int
    limit: int
    metadata_index: int = 0

    frees_space = True


class TrimQueue(BaseCommand, frozen=True, tag=18):
    """Any shard: remove messages below `first_offset`.

    It removes at most `limit` batches, and stops at the first message that some group has not finished with.
    """

    topic: str
    topic_id: int
    queue: int
    first_offset: int
    limit: int

    frees_space = True


class PurgeQueue(BaseCommand, frozen=True, tag=260):
    """Any shard: remove the messages below `end_offset`, even those that some group has not finished with.

    It handles about `limit` keys. Repeat it until the result is complete.
    """

    topic: str
    topic_id: int
    queue: int
    end_offset: int
    limit: int

    frees_space = True


class PurgeDelayed(BaseCommand, frozen=True, tag=261):
    """Any shard: cancel messages that were delayed up to entry `last_index`, published in [`since_ms`, `before_ms`).

    A time of 0 sets no bound. It examines about `limit` messages from `start` on; the result has the next `start`.
    """

    topic: str
    topic_id: int
    queue: int
    last_index: int
    since_ms: int
    before_ms: int
    start: bytes
    limit: int

    frees_space = True


# Nodes


class PutNode(BaseCommand, frozen=True, tag=19):
    """Metadata shard: register a bootstrap member, or update the addresses of a known node.

    Bootstrap ends with the first node operation, so a stale configuration cannot bring a removed node back. `nodes_max`
    is the cluster's node limit; 0 means `NODES_MAX_DEFAULT`.
    """

    name: str
    client_address: str
    peer_host: str
    peer_port: int
    zone: str
    nodes_max: int = 0

    frees_space = True


class PutLayout(BaseCommand, frozen=True, tag=120):
    """Metadata shard: replace the layout and record its new shards, if the stored version still equals
    `layout.version`.
    """

    layout: Layout
    added: tuple[AddedShard, ...]

    frees_space = True


class BeginAdd(BaseCommand, frozen=True, tag=20):
    """Metadata shard: allow a new node to join.

    `digest` is the SHA-256 of the secret in its join token, which expires at `expires_ms`. `nodes_max` is as in
    PutNode.
    """

    node: str
    zone: str
    digest: bytes
    expires_ms: int
    principal: str
    nodes_max: int = 0

    frees_space = True


class Join(BaseCommand, frozen=True, tag=21):
    """Metadata shard: redeem a join token. `key_digest` is the SHA-256 of the public key that identifies the node."""

    node: str
    digest: bytes
    key_digest: bytes
    client_address: str
    peer_host: str
    peer_port: int

    frees_space = True


class BeginRemove(BaseCommand, frozen=True, tag=22):
    """Metadata shard: start removing a node's replicas."""

    node: str
    principal: str

    frees_space = True


class BeginReplace(BaseCommand, frozen=True, tag=23):
    """Metadata shard: `by` replaces `node` once it has joined. Equal names mean that the node lost its disk."""

    node: str
    by: str
    zone: str
    digest: bytes
    expires_ms: int
    principal: str

    frees_space = True


class CancelOperation(BaseCommand, frozen=True, tag=24):
    """Metadata shard: undo an operation. `operation` is the index of the entry that began it."""

    operation: int
    principal: str

    frees_space = True


class EndOperation(BaseCommand, frozen=True, tag=25):
    """Metadata shard: end an operation, because the shards reached its goal or its join token expired.

    `outcome` is the OperationStage that the proposer observed: DONE, CANCELLED (the undo finished) or FAILED (the token
    expired). The command is rejected unless the operation can still end that way.
    """

    operation: int
    outcome: int
    text: str

    frees_space = True


# Access control. A full disk must not prevent a revocation, so these count as freeing space.


class CreateUser(BaseCommand, frozen=True, tag=70):
    """Metadata shard: create a user with its first access key."""

    name: str
    key: AccessKey

    frees_space = True


class AddKey(BaseCommand, frozen=True, tag=71):
    """Metadata shard: give a user another access key."""

    name: str
    key: AccessKey

    frees_space = True


class DeleteKey(BaseCommand, frozen=True, tag=72):
    """Metadata shard: delete one of a user's access keys."""

    name: str
    key_id: str

    frees_space = True


class DeleteUser(BaseCommand, frozen=True, tag=73):
    """Metadata shard: delete a user with its keys and grants."""

    name: str

    frees_space = True


class SuspendUser(BaseCommand, frozen=True, tag=77):
    """Metadata shard: suspend a principal, or resume it."""

    name: str
    suspended: bool

    frees_space = True


class ChangeGrants(BaseCommand, frozen=True, tag=74):
    """Metadata shard: add and remove grants of a principal."""

    name: str
    add: tuple[Grant, ...] = ()
    remove: tuple[Grant, ...] = ()

    frees_space = True


class SetAuthMode(BaseCommand, frozen=True, tag=75):
    """Metadata shard: set the `AuthMode`. `administrator`, if set, becomes an administrator and gets `key`."""

    mode: int
    administrator: str = ""
    key: AccessKey = AccessKey("", b"")

    frees_space = True


class RecoverAdministrator(BaseCommand, frozen=True, tag=76):
    """Metadata shard: make a user an administrator, and replace its keys with `key`."""

    name: str
    key: AccessKey

    frees_space = True


Command = (
    Barrier
    | Publish
    | Prepare
    | Decide
    | RecordChecks
    | Lease
    | FilteredLease
    | Acknowledge
    | NegativeAcknowledge
    | Extend
    | Expire
    | CreateTopic
    | UpdateTopic
    | DeleteTopic
    | UndeleteTopic
    | RemoveTopic
    | EnsureQueue
    | DropQueue
    | PutGroup
    | ConfirmDelete
    | TrimQueue
    | PurgeQueue
    | PurgeDelayed
    | PutNode
    | PutLayout
    | BeginAdd
    | Join
    | BeginRemove
    | BeginReplace
    | CancelOperation
    | EndOperation
    | PrepareCoordinator
    | PrepareParticipant
    | Inquire
    | Resolve
    | Confirm
    | RaiseVersion
    | DeleteGroup
    | DropGroup
    | ForgetGroups
    | CancelDelayed
    | DiscardDeadLetters
    | RedriveDeadLetters
    | Redeliver
    | RetryNow
    | LeaveTopic
    | CopyDeparture
    | DropDeadLetters
    | CompactDeadLetters
    | CountUsage
    | DeleteMqttSession
    | Release
    | PutTopicPolicy
    | JoinGroup
    | ResetQueue
    | CopyPosition
    | ReapplyRange
    | PutMirror
    | DeleteMirror
    | StoreCopies
    | AdvanceGroup
    | CommitOffset
    | SendBack
    | LockQueue
    | RecordAudit
    | EndReset
    | BeginReset
    | ExpireGroup
    | CreateWebhook
    | UpdateWebhook
    | DisableWebhook
    | DeleteWebhook
    | PutQuotas
    | PutDefaultQuotas
    | DeleteTenant
    | UpdateGroup
    | PublishOnce
    | PrepareOnce
    | PublishEach
    | PrepareEach
    | Ship
    | FenceSource
    | StepTime
    | OpenMqttSession
    | SaveMqttSession
    | CloseMqttSession
    | DropMqttServer
    | RetainMqttMessage
    | SweepMqtt
    | CreateUser
    | AddKey
    | DeleteKey
    | DeleteUser
    | SuspendUser
    | ChangeGrants
    | SetAuthMode
    | RecoverAdministrator
)


class Entry(Struct, frozen=True):
    """A decoded Raft entry: commands that are applied atomically, with one timestamp and one index."""

    index: int
    stamped_ms: int
    commands: tuple[Command, ...]


def records_of(command: Command) -> int:
    """Return how many records a command publishes, prepares or decides."""
    if isinstance(command, Decide):
        return sum([(part.commit | part.roll_back).bit_count() for part in command.decisions])
    return sum([batch.count for batch in command.batches]) if isinstance(command, Publish | Prepare) else 0
