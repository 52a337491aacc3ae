"""Words every file of this room uses: the shapes that commands, state and results share.

Shapes are `msgspec.Struct`: typed, immutable, cheap to make. Bit sets are Python integers, bit p for record p.
"""

from __future__ import annotations

from enum import IntEnum
from typing import Protocol

import msgspec

RULES_VERSION = 11
"""Version of the rules; an entry stamped with a greater one stops the shard rather than being guessed at.

2: TrimQueue. 3: nodes and operations. 4: who was asked, and what was answered (CheckSent). 5: topics ordered by key. 6:
transactions over several half batches. 7: several messages of a key in one lease, and groups that are deleted. 8: the
leases of a queue that is made anew are numbered on (`lease.lease`), once all members know it (`rules`). 9: more than
five nodes. 10: dead letters that end. 11: refunded attempts, JoinGroup and retry policies per topic. An entry is
stamped with the least version that can apply it (`commands.rules_version`).
"""
REFUNDS_VERSION = 11
"""A leader commits RaiseRules with this version before a shard's first command of it; that raises the state format."""
RULES_VERSION_KEPT = 8
"""What each shard keeps once all its members know it, and so the earliest that they can go back to. Version 9 is kept
by its own commands alone: a cluster that never has more than five nodes can go back to the version before. So can one
that lets dead letters go: what an entry of version 10 leaves is a state as any other."""


class Struct(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Base of every value in this room: immutable; encoded as an array, so that fields may be added at the end.

    The garbage collector passes them over: what never changes is part of no cycle.
    """


class TopicPolicy(Struct, frozen=True):
    """A group's settings on one topic, which override the group's own. `lease_ms` 0: the group's."""

    topic: str
    attempts_max: int
    lease_ms: int
    backoff_ms_min: int
    backoff_ms_max: int


class Identity(Struct, frozen=True):
    """Who sent a frame. `instance` 64 bits, `sequence` 32 bits, `deadline_ms` Unix milliseconds."""

    instance: int
    sequence: int
    deadline_ms: int


class Batch(Struct, frozen=True):
    """What the rules know of a record batch; its bytes lie in the entry's body region.

    `start` and `length` are bytes within the payload of the Raft entry, `crc32c` is of exactly those bytes.
    `queue_count` is the count the client chose the queue by. `delivery_times_ms` is empty or one for each record, and
    so is `key_hashes`, XXH64 of each record's key: given for topics that are ordered by key.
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


class Reference(Struct, frozen=True):
    """Where the bytes of a batch are, logically: only the log's index maps it to a place on disk."""

    index: int
    batch: int
    start: int
    length: int
    crc32c: int
    count: int


class Participant(Struct, frozen=True):
    """A half batch, on whatever shard, that its coordinator lists: its handle."""

    shard: int
    index: int
    batch: int


class Coordinator(Struct, frozen=True):
    """The frame that decides for half batches elsewhere, by shard and identity: that is the transaction's name.

    It may be stored up to `deadline_ms`, Unix milliseconds, by its own shard's time, and not after it.
    """

    shard: int
    instance: int
    sequence: int
    deadline_ms: int


class Role(IntEnum):
    """Whose decision takes a half batch out of doubt."""

    ALONE = 0
    """Each record is a transaction of its own."""
    COORDINATOR = 1
    """All of it is one transaction, its frame's, which is decided here by the first bit."""
    FOLLOWER = 2
    """Another batch of a coordinator's frame: decided with it, in the same entry."""
    PARTICIPANT = 3
    """Decided as its coordinator is, on whatever shard."""


class TransactionState(IntEnum):
    """What became of a transaction."""

    IN_DOUBT = 1
    COMMITTED = 2
    ROLLED_BACK = 3


class StandingStage(IntEnum):
    """Where a visible message stands with a group."""

    NOT_YET = 1
    """It was not delivered to the group."""
    LEASED = 2
    COMES_AGAIN = 3
    ACKNOWLEDGED = 4
    """Or it was a dead letter, which has gone since."""
    DEAD_LETTER = 5
    BEHIND = 6
    """It was not delivered: the group is not done with another message of its key, on a topic ordered by key."""


class NodeStage(IntEnum):
    """What a node of the registry is. Only JOINED ones are to hold copies."""

    WAITING = 1
    """Its token is not redeemed."""
    JOINED = 2
    LEAVING = 3
    """Its copies are being taken away."""
    REMOVED = 4


class OperationKind(IntEnum):
    """What operators do to nodes."""

    ADD = 1
    REMOVE = 2
    REPLACE = 3


class OperationStage(IntEnum):
    """How far an operation is. At most one is RUNNING or CANCELLING."""

    RUNNING = 1
    DONE = 2
    CANCELLED = 3
    FAILED = 4
    """Its token ended without being redeemed; all is as before."""
    CANCELLING = 5
    """Being undone: the node that joined is taken out again."""


class View(Protocol):
    """What the rules may read: the shard's state with the effects not yet written on top."""

    def get(self, key: bytes) -> bytes | None:
        """Return the value of `key`, or None."""

    def range(self, start: bytes, end: bytes, limit: int) -> list[tuple[bytes, bytes]]:
        """Return at most `limit` pairs with start <= key < end, by ascending key."""


class Put(Struct, frozen=True):
    """Effect: `key` now has `value`."""

    key: bytes
    value: bytes


class Delete(Struct, frozen=True):
    """Effect: `key` is gone."""

    key: bytes


class QueueGrew(Struct, frozen=True):
    """Effect: a queue has something to deliver that it had not before (visible, or due again for `group`)."""

    topic: str
    queue: int
    group: str = ""


class MetadataChanged(Struct, frozen=True):
    """Effect: topics, groups, nodes or operations of the metadata shard changed."""


class ChecksDue(Struct, frozen=True):
    """Effect: a half batch of this group became in doubt, or its next check moved to `due_ms`."""

    due_ms: int
    producer_group: str
    principal: str


class JointDue(Struct, frozen=True):
    """Effect: decisions are to be carried to participants, or a coordinator is to be asked, from `due_ms` on."""

    due_ms: int


class TimersDue(Struct, frozen=True):
    """Effect: a timer was set for `due_ms`; an Expire command is wanted then."""

    due_ms: int


Effect = Put | Delete | QueueGrew | MetadataChanged | ChecksDue | JointDue | TimersDue
