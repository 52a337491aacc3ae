"""Value types shared by commands, state and results, and the effects that applying an entry returns.

Values are immutable `msgspec.Struct`s. A bit set is a Python integer in which bit p stands for record p.
"""

from enum import IntEnum
from typing import Protocol

import msgspec

STATE_MACHINE_VERSION = 21
"""The newest state machine version that this code can apply. An entry with a higher version stops the shard. Each entry
is stamped with the lowest version that can apply it (`versions.machine_version`). What each version added:

- 2: TrimQueue.
- 3: nodes and node operations.
- 4: the recipients and answers of checks (CheckSent).
- 5: key-ordered topics.
- 6: cross-shard transactions.
- 7: several messages of a key per lease, and group deletion.
- 8: lease tokens that keep increasing when a queue is recreated, once all members support this version.
- 9: more than five nodes.
- 10: the expiry of dead letters.
- 11: refunded attempts, JoinGroup, per-topic retry policies and request ids.
- 12: kept dead letters, the accounting of all stored data, consuming by offsets, and the removal of tombstones.
- 13: shipments, and `HEADER(name)` and `5L` in stored filters.
- 14: steps of a shard's time, and redrives that leave overtaken dead letters alone.
- 15: purges, the publication times of delayed messages, groups that hold a topic before their first consumer, and a log
  with gaps and sparse copies.
- 16: the ids of purged delayed messages are stored as spans, which are deleted with their queue.
- 17: a fencing token for each message of a key in a lease, postponed messages, hourly rates, and PrepareEach with
  several batches.
- 18: new and due messages take turns in leases, and a leased message remembers when its postponement ended. A will
  stays in its tenant's usage when the time steps back.
- 19: a group can leave a topic.
- 20: a group stores who set its filter, and a deleted group leaves the mirrors that follow it. A group can start
  where another stands, and a replay epoch can end before the queue does. A topic stores when it was created and
  whether its retention is explicit, and a mirror's copy whether it was published outside a transaction.
  A reapplied message stays a repair when it is redriven, and a redriven message stores where it first stood.
- 21: finished messages can be appended again in a new replay epoch, and overtaken ones are left out.
  An entry may have format 2, with packed commands.
  A queue counts its redriven copies.
  A group stores the databases whose consumers must wait.
  A queue remembers what its former groups had read.
  A mirror's checkpoint stores when its queue was last idle.
  The publish frames of an entry share the timer that deletes their deduplication records.
  A cursor of a key-ordered queue stores its skip horizon.
"""
MACHINE_VERSION_MIN = 20
"""The version of the last release, and the oldest that a peer may have. A leader raises each shard to it before any
other command, so only what is newer needs a check (`service.core.upgrade`)."""

# Stored data: a version that changes what an older command does applies only from the entry that raises the shard to it
# (`versioning.known`). After a stop, replicas have applied different amounts of an old log, and each must apply the
# rest by the old rules, or they diverge. So the branches on these versions stay.
REFUNDS_VERSION = 11
ACCOUNTING_VERSION = 12
SHIPMENTS_VERSION = 13
TIME_STEPS_VERSION = 14
PURGES_VERSION = 15
PURGED_SPANS_VERSION = 16
POSTPONING_VERSION = 17
TURNS_VERSION = 18
DEPARTURES_VERSION = 19
FILTER_SETTERS_VERSION = 20
GROUP_STARTS_VERSION = 20
REAPPLY_MARKS_VERSION = 20
REDRIVE_DISTANCES_VERSION = 20
CREATION_TIMES_VERSION = 20
UNREAD_VERSION = 20
PACKED_ENTRIES_VERSION = 21
REDELIVERY_CHECKS_VERSION = 21
REDRIVE_COUNTS_VERSION = 21
DATABASE_EXCLUSIONS_VERSION = 21
READ_RANGES_VERSION = 21
IDLE_TIMES_VERSION = 21
SHARED_EXPIRY_VERSION = 21
SKIP_HORIZONS_VERSION = 21


class Struct(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The base of all state machine values: immutable, and encoded as an array, so new fields go at the end.

    The garbage collector does not track them, because an immutable value cannot be part of a cycle.
    """


class TopicPolicy(Struct, frozen=True):
    """A group's settings on one topic, which override the group's own. `lease_ms` 0 means the group's."""

    topic: str
    attempts_max: int
    lease_ms: int
    backoff_ms_min: int
    backoff_ms_max: int


class Quotas(Struct, frozen=True, repr_omit_defaults=True):
    """The limits of a tenant or user, where 0 means no limit. The same struct also reports usage."""

    messages_per_second: int = 0
    bytes_per_second: int = 0
    stored_bytes: int = 0
    topics: int = 0
    connections: int = 0
    in_doubt: int = 0
    groups: int = 0


NO_QUOTAS = Quotas()


class TopicClass(IntEnum):
    """Which topics an overloaded node protects, and which it sheds first."""

    NORMAL = 0
    CRITICAL = 1
    BULK = 2


class TopicOptions(Struct, frozen=True, repr_omit_defaults=True):
    """A topic's optional features. Any but the defaults need state machine version 11.

    The topic's record holds them, and the reconciler copies them to each of its queues. With `priority`, the topic has
    a queue for each priority; it is fixed at creation.
    """

    priority: bool = False
    dedup_window_ms: int = 0
    """How long request ids are remembered; 0 for the default."""
    topic_class: int = 0
    """A `TopicClass`."""
    max_rate: int = 0
    """Messages per second that the leaders accept together; 0 for no limit."""
    paused: bool = False
    """Whether new messages are rejected. Decisions are still accepted."""
    is_retention_explicit: bool = False
    """Whether somebody has asked for a retention as long as the default. Any other retention shows in its length."""


NO_OPTIONS = TopicOptions()
PRIORITIES = 10
"""The number of priorities. On a priority topic, queue n holds the messages of priority n % PRIORITIES."""


class FilterSetter(IntEnum):
    """Who set a group's filter on a topic. A consumer that states no filter inherits any but a consumer's."""

    UNKNOWN = 0
    """There is no filter, or it was stored before `FILTER_SETTERS_VERSION`."""
    OPERATOR = 1
    CONSUMER = 2


class DatabaseExclusion(Struct, frozen=True):
    """A database that ran beside the group's own, and whose consumers wait until an operator moves the group to it.

    The names and ids are those that consumers state in `ClaimGroup`.
    """

    name: str
    id: str
    own_name: str
    own_id: str


class GroupOptions(Struct, frozen=True, repr_omit_defaults=True):
    """A group's options on one topic or, if `topic` is empty, on all topics. Every default means "off".

    `paused` stops new leases. `expires_after_ms`, for the whole group only, deletes it after so long without consumers.
    `tags` and `where`, for one topic only, are its filter: the leader evaluates it, and no lease may bypass it.
    A new option also needs a field of the same name in both `GroupOptions` protobuf messages, and a row in
    `versions.TABLE`.
    """

    topic: str = ""
    paused: bool = False
    expires_after_ms: int = 0
    max_rate: int = 0
    """Messages per second that the leaders deliver together; 0 for no limit."""
    tags: str = ""
    where: str = ""
    dead_letters_kept_ms: int = 0
    """How long dead letters are kept. With 0, the option of the whole group applies, or else the cluster's setting."""
    holds_messages: bool = False
    """The group was created for this topic; see `consumption.provisional`. Clients see it as `Group.held_topics`."""
    max_rate_per_hour: int = 0
    """If not 0, the exact limit, of which `max_rate` is the rate per second, rounded up."""
    left_ms: int = 0
    """When the group last left this topic; see `consumption.departure`. Clients do not see it."""
    filter_setter: int = 0
    """A `FilterSetter`."""
    inherited_filter_ms: int = 0
    """When the filter that consumers inherit was last set or removed. Between mirrored sites, the later change wins."""
    database_exclusions: tuple[DatabaseExclusion, ...] = ()
    """For one topic only, oldest first. The metadata leader sets them, and clients do not see them."""
    mirrored_until_ms: int = 0
    """For the whole group only: when the last mirror that copied its filters was deleted. Clients do not see it."""


class Reset(Struct, frozen=True):
    """An entry of a group's reset log. `time_ms` increases with each reset of the group, and so identifies it.

    `to` describes the target for people. `replayed` and `skipped` are the totals of the plan. With `reapply`, the
    replayed messages are delivered with `time_ms` as their replay epoch. `until` describes that epoch's bound, if any.

    If `like` names a group, this is a start where that group stands; see `consumption.starting`.
    """

    topic: str
    to: str
    by: str
    request_id: str
    reapply: bool
    replayed: int
    skipped: int
    time_ms: int = 0
    like: str = ""
    until: str = ""
    appends: bool = False
    """The cursor stays, and the range up to `until` is appended; see `consumption.reapplying`.

    Stored data: a reset with `until` and without this moves the cursor.
    """
    include_overtaken: bool = False
    spares_unread: bool = False
    """As in ResetQueue."""


class QueueTarget(Struct, frozen=True):
    """The offset at which a reset makes a group continue on a queue. `until_offset` ends its replay epoch."""

    queue: int
    offset: int
    until_offset: int = 0


class Identity(Struct, frozen=True):
    """The identity of a frame: `instance` has 64 bits, `sequence` has 32, and `deadline_ms` is Unix milliseconds."""

    instance: int
    sequence: int
    deadline_ms: int


class Shipment(Struct, frozen=True):
    """What an outbox shipper adds to a frame: the `source` id, the fencing token, and the names of the rows."""

    source: bytes
    token: int
    rows: bytes


class Request(Struct, frozen=True):
    """A caller's `id` for a request, the hash of the whole request's content, and how long retries are recognized."""

    id: str
    fingerprint: bytes
    window_ms: int


class Batch(Struct, frozen=True):
    """The metadata of a record batch, whose bytes are in the body region of the Raft entry.

    `start` and `length` locate the bytes in the entry's payload, and `crc32c` is their checksum. `queue_count` must be
    the count that the topic was created with. `delivery_times_ms` is empty or has one item per record. On a key-ordered
    topic, `key_hashes` has the XXH64 of each record's key. On a priority topic, `priorities` has a byte per record, or
    a single one for all.
    """

    topic: str
    queue: int
    queue_count: int
    count: int
    start: int
    length: int
    crc32c: int
    delivery_times_ms: tuple[int, ...] = ()
    key_hashes: tuple[int, ...] = ()
    priorities: bytes = b""


class Reference(Struct, frozen=True):
    """The logical location of a batch's bytes. Only the log's index can map it to a position on disk."""

    index: int
    batch: int
    start: int
    length: int
    crc32c: int
    count: int


class Participant(Struct, frozen=True):
    """The handle of a half batch, on any shard, as listed by its coordinator."""

    shard: int
    index: int
    batch: int


class Coordinator(Struct, frozen=True):
    """The frame that decides a cross-shard transaction. Its shard and identity name the transaction.

    It can be stored only until `deadline_ms`, in Unix milliseconds on its own shard's clock.
    """

    shard: int
    instance: int
    sequence: int
    deadline_ms: int


class Role(IntEnum):
    """How a half batch is decided."""

    ALONE = 0
    """Each record is a separate transaction."""
    COORDINATOR = 1
    """The first batch of a frame that is one transaction. Its first bit decides the whole transaction."""
    SIBLING = 2
    """A coordinator sibling: another batch of the coordinator's frame, decided with it in the same entry."""
    PARTICIPANT = 3
    """The batch follows the decision of its coordinator, which may be on any shard."""


class Inherited(IntEnum):
    """Whether a half batch was in doubt when an epoch began. It may then have been decided in the lost history."""

    NO = 0
    WHOLE = 1
    """The producers may commit the batch. Only an operator may roll it back: a missing marker row proves nothing,
    because the row may have been cleaned up after a commit.
    """
    ROLLBACK_REFUSED = 2
    """Like WHOLE, and a producer has answered rollback for a record."""
    INCOMPLETE = 3
    """Another part of the cross-shard transaction is lost.

    The batch is not checked, and only an operator may decide it.
    """


class TransactionState(IntEnum):
    """The state of a transaction."""

    IN_DOUBT = 1
    COMMITTED = 2
    ROLLED_BACK = 3


class Overtaken(IntEnum):
    """Whether a later message of its key has overtaken a dead letter."""

    UNKNOWN = 0
    NO = 1
    YES = 2


class DeliveryStage(IntEnum):
    """The delivery status of a visible message for one consumer group."""

    NOT_YET = 1
    """Not delivered to the group yet."""
    LEASED = 2
    AWAITS_RETRY = 3
    ACKNOWLEDGED = 4
    DEAD_LETTER = 5
    BEHIND = 6
    """Not delivered, because the group has not finished an earlier message of the same key on a key-ordered topic."""
    FILTERED = 7
    SKIPPED = 8
    """Never delivered, because the group started after it or was reset past it."""
    PASSED = 9
    """The group's cursor is past the message, and the state does not tell whether a consumer handled it."""


class NodeStage(IntEnum):
    """The stage of a node in the registry. Only JOINED nodes should hold replicas."""

    WAITING = 1
    """Its join token has not been redeemed."""
    JOINED = 2
    LEAVING = 3
    """Its replicas are being removed."""
    REMOVED = 4


class OperationKind(IntEnum):
    """The kind of a node operation."""

    ADD = 1
    REMOVE = 2
    REPLACE = 3


class OperationStage(IntEnum):
    """The stage of a node operation. At most one operation is RUNNING or CANCELLING."""

    RUNNING = 1
    DONE = 2
    CANCELLED = 3
    FAILED = 4
    """Its join token expired unredeemed, and nothing changed."""
    CANCELLING = 5
    """Being undone: for example, the node that joined is being removed again."""


class View(Protocol):
    """Read access to a shard's state, including effects that have not been written to disk yet."""

    def get(self, key: bytes) -> bytes | None:
        """Return the value of `key`, or None."""

    def range(self, start: bytes, end: bytes, limit: int) -> list[tuple[bytes, bytes]]:
        """Return at most `limit` pairs with start <= key < end, in ascending key order."""


class Put(Struct, frozen=True):
    """Effect: set `key` to `value`."""

    key: bytes
    value: bytes


class Delete(Struct, frozen=True):
    """Effect: delete `key`."""

    key: bytes


class QueueGrew(Struct, frozen=True):
    """Effect: a queue has something new to deliver: newly visible messages, or redeliveries for `group`."""

    topic: str
    queue: int
    group: str = ""


class GroupChanged(Struct, frozen=True):
    """Effect: a group's options changed on this shard, so its consumers may be able to lease again."""

    group: str


class MetadataChanged(Struct, frozen=True):
    """Effect: topics, groups, nodes or operations of the metadata shard changed.

    It names the topics and groups, so that nobody has to read the others. With `everything`, any may have changed.
    """

    topics: tuple[str, ...] = ()
    groups: tuple[str, ...] = ()
    everything: bool = False


ALL_METADATA = MetadataChanged(everything=True)


class ChecksDue(Struct, frozen=True):
    """Effect: a check for this producer group was scheduled, or rescheduled, for `due_ms`."""

    due_ms: int
    producer_group: str
    principal: str


class CrossShardDue(Struct, frozen=True):
    """Effect: at `due_ms` a decision must be sent to participants, or a coordinator must be asked for one."""

    due_ms: int


NO_TIMER = 0
"""Stands for the due time of the next timer when none is set."""


class TimersDue(Struct, frozen=True):
    """Effect: a timer was set for `due_ms`, so the leader should propose Expire then."""

    due_ms: int


Effect = Put | Delete | QueueGrew | GroupChanged | MetadataChanged | ChecksDue | CrossShardDue | TimersDue
