"""What can be asked of the rules. Every command is replicated before it is applied.

A command never fails: `machine.apply` answers it with a result or with a named refusal (`outcomes.py`).
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import ClassVar

from tallymq.txn.model.types import REFUNDS_VERSION, Batch, Coordinator, Identity, Participant, Struct, TopicPolicy

NODES_MAX_UNSAID = 5
"""Nodes that hold copies or are to, where a command does not say how many there may be. One that says more needs rules
version 9: those before would pass over what it says, and refuse what the others do."""
OPERATOR = "operator"
"""The prefix of `Decide.decided_by` for an operator's decision. It is stored in logs, so it cannot change."""


class BaseCommand(Struct, frozen=True):
    """The properties that a command declares for the node. They are class variables and are never stored."""

    adds_data: ClassVar[bool] = False
    """It stores new messages, topics, queues or groups. A node that is low on disk space rejects these first."""
    frees_space: ClassVar[bool] = False
    """It lets disk space be reclaimed, so a nearly full node still accepts it. Node operations count: they are few and
    small, and adding a node is the remedy when every disk is full."""
    may_defer_replication: ClassVar[bool] = False
    """It is plain message traffic: followers of the metadata shard need not receive it promptly."""


class Barrier(BaseCommand, frozen=True, tag=0):
    """Changes nothing; its answer proves that the leader was still leader, so a read after it is linearizable."""


class RaiseRules(BaseCommand, frozen=True, tag=31):
    """Every member of the shard knows the rules of this version; who comes later must know them, too."""

    version: int


class Expire(BaseCommand, frozen=True, tag=9):
    """Handle at most `limit` timers that are due at the entry's stamped time."""

    limit: int


# Messages and transactions


class Publish(BaseCommand, frozen=True, tag=1):
    """A frame of messages visible at once (or at their delivery time)."""

    identity: Identity
    producer_group: str
    principal: str
    batches: tuple[Batch, ...]

    adds_data = True
    may_defer_replication = True


class Prepare(BaseCommand, frozen=True, tag=2):
    """A frame of half messages: every record is a transaction of its own."""

    identity: Identity
    producer_group: str
    principal: str
    batches: tuple[Batch, ...]
    check_after_ms: int

    adds_data = True
    may_defer_replication = True


class Decision(Struct, frozen=True):
    """Bits of one half batch to commit and to roll back; instance and sequence must match what is stored."""

    index: int
    batch: int
    instance: int
    sequence: int
    commit: int
    roll_back: int


class Decide(BaseCommand, frozen=True, tag=3):
    """Decisions for half batches of this shard.

    `producer_group` must be the one that prepared (empty: an operator). `decided_by` is "call", "check", "check WHO"
    (who answered it) or "operator NAME: REASON".
    """

    producer_group: str
    principal: str
    decided_by: str
    decisions: tuple[Decision, ...]

    may_defer_replication = True

    @property
    def by_operator(self) -> bool:
        """Whether an operator issued this command. An operator may decide any producer group's transactions."""
        return self.producer_group == "" and self.decided_by.startswith(OPERATOR)


class CheckSent(Struct, frozen=True):
    """A half batch was asked about; ask again at `next_check_ms`.

    `counted`: it was a check, though `asked` is "" where there was nobody to ask. `answered`: it is no check but the
    answer to one, which left something in doubt.
    """

    index: int
    batch: int
    next_check_ms: int
    counted: bool = True
    asked: str = ""
    answered: bool = False


class RecordChecks(BaseCommand, frozen=True, tag=4):
    """What the check scheduler did. `counted` false moves the time without counting (an operator's "check now")."""

    checks: tuple[CheckSent, ...]


# Cross-shard transactions


class PrepareCoordinator(Prepare, frozen=True, tag=26):
    """A frame of half messages that is one transaction, with `participants`: half batches stored before it.

    It is decided, by call or check, as the first record of its first batch is; all else of it follows.
    """

    participants: tuple[Participant, ...]

    may_defer_replication = False


class PrepareParticipant(Prepare, frozen=True, tag=27):
    """A frame of half messages that are decided as `coordinator` is; that one is stored later, and lists them."""

    coordinator: Coordinator

    may_defer_replication = False


class Question(Struct, frozen=True):
    """What became of the transaction that a half batch in doubt belongs to, as its own shard has it stored."""

    participant: Participant
    coordinator: Coordinator
    producer_group: str
    principal: str


class Inquire(BaseCommand, frozen=True, tag=28):
    """At the coordinator's shard: answer participants. A coordinator that is not there cannot be stored any more."""

    questions: tuple[Question, ...]


class Resolution(Struct, frozen=True):
    """How a participant is decided; the rest must be as it was prepared."""

    index: int
    batch: int
    coordinator: Coordinator
    producer_group: str
    principal: str
    commit: bool


class Resolve(BaseCommand, frozen=True, tag=29):
    """At a participant's shard: its coordinator was decided so."""

    resolutions: tuple[Resolution, ...]


class Confirmation(Struct, frozen=True):
    """The decision of the coordinator's half batch `index`, `batch` is applied at a participant."""

    index: int
    batch: int
    participant: Participant


class Confirm(BaseCommand, frozen=True, tag=30):
    """At the coordinator's shard: these participants need not be told any more."""

    confirmations: tuple[Confirmation, ...]


# Consumption


class JoinGroup(BaseCommand, frozen=True, tag=37):
    """Any shard: give a group a position on each of these queues where it has none. Nothing is leased."""

    group: str
    topic: str
    topic_id: int
    queues: tuple[int, ...]
    start_at_latest: bool


class Lease(BaseCommand, frozen=True, tag=5):
    """Lease messages of a queue to a consumer: first what is due again, then what was never delivered.

    `key_records_max`: of one key, on a topic that is ordered by key; 0 is one (rule 14). `refund_expired`: if the lease
    expires, it uses no attempt and its messages become suspects.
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

    may_defer_replication = True


class LeasedRange(Struct, frozen=True):
    """Consecutive offsets of one lease."""

    topic: str
    queue: int
    lease: int
    first_offset: int
    count: int


class Acknowledge(BaseCommand, frozen=True, tag=6):
    """These are done."""

    group: str
    ranges: tuple[LeasedRange, ...]

    frees_space = True
    may_defer_replication = True


class NegativeAcknowledge(BaseCommand, frozen=True, tag=7):
    """These must come again after `delay_ms` (0: the group's back-off), or are dead letters."""

    group: str
    ranges: tuple[LeasedRange, ...]
    delay_ms: int
    reason: str
    dead_letter: bool


class Extend(BaseCommand, frozen=True, tag=8):
    """These leases end `lease_ms` from now. `begin_attempt`: from now on their expiry uses an attempt."""

    group: str
    ranges: tuple[LeasedRange, ...]
    lease_ms: int
    begin_attempt: bool = False


class Release(BaseCommand, frozen=True, tag=35):
    """These were not handled: the attempt is refunded and they are due at once."""

    group: str
    ranges: tuple[LeasedRange, ...]


# Consumer groups


class PutGroup(BaseCommand, frozen=True, tag=16):
    """Any shard: a consumer group with these settings. The metadata shard holds the true copy.

    `new_only`: a group that is there already keeps its settings, whoever gave it those meanwhile. `deletion`: the last
    one of a group of this name that the proposer knew of; a group that is older than that must go first. The group
    keeps its topic policies, unless `sets_policies` replaces them with `policies`.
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

    adds_data = True


class PutTopicPolicy(BaseCommand, frozen=True, tag=36):
    """Metadata shard: set a group's policy for one topic, or `remove` it. Other shards get it through PutGroup."""

    name: str
    policy: TopicPolicy
    remove: bool = False

    adds_data = True


class DeleteGroup(BaseCommand, frozen=True, tag=32):
    """Metadata shard: there is no such group any more; every shard lets go of what it holds for it."""

    name: str

    frees_space = True


class DropGroup(BaseCommand, frozen=True, tag=33):
    """Any shard: remove what a group left that was deleted at that index of the metadata shard.

    Handles about `limit` keys; the result says whether it is complete, otherwise ask again.
    """

    name: str
    deletion: int
    limit: int

    frees_space = True


class DropDeadLetters(BaseCommand, frozen=True, tag=34):
    """Any shard: the dead letters of a group on a queue that were given up by `until_ms` may go.

    From the lowest offset on, up to the first that is younger. Those out of one queue entry lie under one key and go
    together, at most `limit` keys at once; the result says whether it is complete, otherwise ask again.
    """

    group: str
    topic: str
    topic_id: int
    queue: int
    until_ms: int
    limit: int

    frees_space = True


# Topics and queues


class CreateTopic(BaseCommand, frozen=True, tag=10):
    """Metadata shard: a topic with one queue for each item of `queue_shards`.

    `ordered_by_key`: messages of one key become visible in the order they were stored in (rule 13).
    """

    name: str
    queue_shards: tuple[int, ...]
    retention_ms: int
    retention_bytes: int
    ordered_by_key: bool = False

    adds_data = True


class DeleteTopic(BaseCommand, frozen=True, tag=11):
    """Metadata shard: the topic is being deleted. Its queues take nothing new; none goes before ConfirmDelete."""

    name: str

    frees_space = True


class UndeleteTopic(BaseCommand, frozen=True, tag=12):
    """Metadata shard: a deletion that a shard refused is taken back; not once it is confirmed."""

    name: str
    topic_id: int

    frees_space = True


class ConfirmDelete(BaseCommand, frozen=True, tag=17):
    """Metadata shard: every queue is marked, so nothing of the topic can be in doubt; from now on its queues go.

    `deletion` names the deletion that is confirmed: the index its DeleteTopic was applied at.
    """

    name: str
    topic_id: int
    deletion: int

    frees_space = True


class RemoveTopic(BaseCommand, frozen=True, tag=13):
    """Metadata shard: all queues are dropped, the name is free again."""

    name: str
    topic_id: int

    frees_space = True


class EnsureQueue(BaseCommand, frozen=True, tag=14):
    """Any shard: it owns this queue from now on. Repeating it changes the settings, and opens a marked queue again.

    `metadata_index`: up to which index of the metadata shard the proposer had applied when it decided this.
    """

    topic: str
    topic_id: int
    queue: int
    queue_count: int
    retention_ms: int
    retention_bytes: int
    metadata_index: int = 0
    ordered_by_key: bool = False

    adds_data = True


class DropQueue(BaseCommand, frozen=True, tag=15):
    """Any shard: the queue and all its state go; refused while a transaction on it is in doubt.

    Handles at most `limit` keys; the result says whether it is complete, otherwise ask again. With limit 0 the queue
    is only marked: it takes nothing new, and keeps all it has. `metadata_index` as in EnsureQueue.
    """

    topic: str
    topic_id: int
    queue: int
    limit: int
    metadata_index: int = 0

    frees_space = True


class TrimQueue(BaseCommand, frozen=True, tag=18):
    """Any shard: messages below `first_offset` may go; the only way a queue's first offset moves.

    At most `limit` batches go at once. What a group has not acknowledged stays, and all that lies behind it.
    """

    topic: str
    topic_id: int
    queue: int
    first_offset: int
    limit: int

    frees_space = True


# Nodes


class PutNode(BaseCommand, frozen=True, tag=19):
    """Metadata shard: a founding node, or new addresses of a node that is there.

    Founding ends with the first operation: a node that was removed does not come back by some node's settings.
    `nodes_max`: how many the cluster may have, 0 for `NODES_MAX_UNSAID`.
    """

    name: str
    client_address: str
    peer_host: str
    peer_port: int
    zone: str
    nodes_max: int = 0

    frees_space = True


class BeginAdd(BaseCommand, frozen=True, tag=20):
    """Metadata shard: let a new node join. `digest`: SHA-256 of the secret in its token, which ends at `expires_ms`.

    `nodes_max` as in PutNode.
    """

    node: str
    zone: str
    digest: bytes
    expires_ms: int
    principal: str
    nodes_max: int = 0

    frees_space = True


class Join(BaseCommand, frozen=True, tag=21):
    """Metadata shard: a new node redeems its token. `key_digest`: SHA-256 of the public key it will be known by."""

    node: str
    digest: bytes
    key_digest: bytes
    client_address: str
    peer_host: str
    peer_port: int

    frees_space = True


class BeginRemove(BaseCommand, frozen=True, tag=22):
    """Metadata shard: a node is to hold no copies any more."""

    node: str
    principal: str

    frees_space = True


class BeginReplace(BaseCommand, frozen=True, tag=23):
    """Metadata shard: `by` is to take the place of `node` once it joined; the same name: it lost its disk."""

    node: str
    by: str
    zone: str
    digest: bytes
    expires_ms: int
    principal: str

    frees_space = True


class CancelOperation(BaseCommand, frozen=True, tag=24):
    """Metadata shard: undo an operation. `operation`: the index its Begin was applied at."""

    operation: int
    principal: str

    frees_space = True


class EndOperation(BaseCommand, frozen=True, tag=25):
    """Metadata shard: the shards are as the operation wants them, or its token ended without being redeemed.

    `outcome` (an OperationStage) says what the proposer saw: DONE, CANCELLED (the undoing is done), FAILED (the token
    ended). It is refused unless the operation is still one that can end so.
    """

    operation: int
    outcome: int
    text: str

    frees_space = True


Command = (
    Barrier
    | Publish
    | Prepare
    | Decide
    | RecordChecks
    | Lease
    | Acknowledge
    | NegativeAcknowledge
    | Extend
    | Expire
    | CreateTopic
    | DeleteTopic
    | UndeleteTopic
    | RemoveTopic
    | EnsureQueue
    | DropQueue
    | PutGroup
    | ConfirmDelete
    | TrimQueue
    | PutNode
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
    | RaiseRules
    | DeleteGroup
    | DropGroup
    | DropDeadLetters
    | Release
    | PutTopicPolicy
    | JoinGroup
)


class Entry(Struct, frozen=True):
    """What is applied as one: the commands of one round, at one stamped time, under one Raft index."""

    index: int
    stamped_ms: int
    commands: tuple[Command, ...]


def records_of(command: Command) -> int:
    """Return how many records a command publishes, prepares or decides."""
    if isinstance(command, Decide):
        return sum([(part.commit | part.roll_back).bit_count() for part in command.decisions])
    return sum([batch.count for batch in command.batches]) if isinstance(command, Publish | Prepare) else 0


# State machine versions


_SINCE: dict[type[Struct], int] = {
    TrimQueue: 2,
    PutNode: 3,
    BeginAdd: 3,
    Join: 3,
    BeginRemove: 3,
    BeginReplace: 3,
    CancelOperation: 3,
    EndOperation: 3,
    PrepareCoordinator: 6,
    PrepareParticipant: 6,
    Inquire: 6,
    Resolve: 6,
    Confirm: 6,
    RaiseRules: 6,
    DeleteGroup: 7,
    DropGroup: 7,
    DropDeadLetters: 10,
    Release: REFUNDS_VERSION,
    PutTopicPolicy: REFUNDS_VERSION,
    JoinGroup: REFUNDS_VERSION,
}
"""Rules version that brought a command; the others are of the first, but for what `_version` says of their fields."""


def needs_more_nodes(command: Struct) -> bool:
    """Return whether a command says that there may be more nodes than those rules know that are before version 9."""
    # Asked of each command of the metadata shard: isinstance would make a union of the two each time.
    return (type(command) is PutNode or type(command) is BeginAdd) and command.nodes_max > NODES_MAX_UNSAID


def rules_version(joined: Iterable[Command]) -> int:
    """Return the least version of the rules that can apply all of these commands."""
    return max((_version(command) for command in joined), default=1)


def _version(command: Command) -> int:
    # Not isinstance: the kinds of Prepare that are part of one transaction came with a later version. And it would make
    # a union of two types anew for each command.
    if type(command) is Publish or type(command) is Prepare:
        return 5 if any(batch.key_hashes for batch in command.batches) else 1
    if isinstance(command, RaiseRules):
        return max(command.version, _SINCE[RaiseRules])
    if type(command) is CreateTopic or type(command) is EnsureQueue:
        return 5 if command.ordered_by_key else 1
    if isinstance(command, RecordChecks) and any(check.asked or check.answered for check in command.checks):
        return 4
    if (
        (type(command) is Lease and command.refund_expired)
        or (type(command) is Extend and command.begin_attempt)
        or (type(command) is PutGroup and command.sets_policies)
    ):
        return REFUNDS_VERSION
    if (isinstance(command, Lease) and command.key_records_max) or (isinstance(command, PutGroup) and command.deletion):
        return 7
    since = _SINCE.get(type(command), 1)
    # Only commands that came with 3 say how many nodes there may be: all others are spared the question.
    return 9 if since == 3 and needs_more_nodes(command) else since
