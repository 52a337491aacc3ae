"""The messages that the members of a shard exchange. `raftlog.transport.codec` defines their wire format."""

import msgspec

Payload = bytes | memoryview
"""The bytes of a log entry. Holders must not modify them."""


class Struct(msgspec.Struct, frozen=True):
    """Immutable base class of all messages."""


class LogEntry(Struct, frozen=True):
    """One entry in an AppendEntries. Its position in the message determines its index."""

    term: int
    payload: Payload


class AppendEntries(Struct, frozen=True):
    """Leader to follower: the entries after (previous_index, previous_term). An empty one is a heartbeat or probe.

    Attributes:
        sequence: Numbers the leader's messages to this follower. The reply echoes it, so the leader can recognize
            replies to messages sent before it last restarted probing.
        leader_commit: The leader's commit index.
    """

    term: int
    sequence: int
    previous_index: int
    previous_term: int
    leader_commit: int
    entries: tuple[LogEntry, ...] = ()


class AppendReply(Struct, frozen=True):
    """Follower to leader: the logs match up to `match_index`, and that prefix is durable up to `synced_index`.

    Attributes:
        reset_index: If not 0, the follower rejected the message and the leader should retry from this index.
        clock_ms: The follower's wall clock in Unix milliseconds, or 0 if not reported.
        rejoin_storage_id: If not 0, this is a rejoin request (in term 0) and not a reply: the sender lost durable
            state and asks to be re-added under this storage ID.
        lacks_space: The follower's disk is too full for it to lead.
        rejects_new_replicas: A new replica of some shard is waiting for free space on the follower's node.
        has_backlog: The follower has many entries left to apply.
        sync_ms: How long the follower's syncs have lately taken; 0 if its disk is fast.
    """

    term: int
    sequence: int
    match_index: int
    synced_index: int
    reset_index: int = 0
    clock_ms: int = 0
    rejoin_storage_id: int = 0
    lacks_space: bool = False
    rejects_new_replicas: bool = False
    has_backlog: bool = False
    sync_ms: int = 0


class RequestVote(Struct, frozen=True):
    """Request a vote in `term`. A pre-vote only asks whether the vote would be granted, and changes no term."""

    term: int
    last_index: int
    last_term: int
    pre_vote: bool = False


class VoteReply(Struct, frozen=True):
    """Reply to a RequestVote. `term` is the requested term if the vote is granted, otherwise the sender's term."""

    term: int
    granted: bool
    pre_vote: bool = False


class TimeoutNow(Struct, frozen=True):
    """Leader to a voter that has the leader's whole log: start an election now and skip the pre-vote."""

    term: int


class RemovalNotice(Struct, frozen=True):
    """Leader to a former member: the latest configuration, applied at `index`, does not include the recipient."""

    term: int
    index: int


Message = AppendEntries | AppendReply | RequestVote | VoteReply | TimeoutNow | RemovalNotice
