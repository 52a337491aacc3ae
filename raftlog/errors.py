"""Errors of the replicated log. "Definite" means that the operation certainly did not take effect."""

from enum import Enum


class RaftLogError(Exception):
    """Base class of this package's errors."""


class EngineRefused(RaftLogError):
    """The installed pysyncobj is not the version that our overrides support. Nothing was started."""


class NotLeader(RaftLogError):
    """This node does not lead the shard. `leader` is the node that does, or "" if unknown. Definite."""

    def __init__(self, leader: str = "") -> None:
        self.leader = leader
        super().__init__(f"the leader is {leader}" if leader else "the leader is not known")


class Overloaded(RaftLogError):
    """Too many requests are waiting. Definite."""


class ShardStopped(RaftLogError):
    """The shard is unavailable on this node; the message says why. Definite."""


class Accepts(Enum):
    """The commands that a node still accepts when it is low on disk space."""

    NOTHING = 0
    FREEING = 1
    """Only commands that free space."""
    KNOWN = 2
    """All commands that add no new data, including decisions, leases and acknowledgements."""


class DiskFull(RaftLogError):
    """The disk is full or nearly full; reads continue. `taken` says which commands are still accepted. Definite."""

    def __init__(self, message: str = "", taken: Accepts = Accepts.NOTHING) -> None:
        self.taken = taken
        super().__init__(message)


class OutcomeUnknown(RaftLogError):
    """Leadership was lost after the entry was appended. It may still be committed."""


class BodyDamaged(RaftLogError):
    """Stored bytes are unreadable or failed their checksum, and are not served."""


class BodyRemoved(BodyDamaged):
    """Compaction left a batch out of its entry's copy, because none of its messages can be delivered any more."""


class LogFull(RaftLogError):
    """No space for the open batch. None of it is durable, and `write_group_commit` may be retried. Definite."""


class LogWriteFailed(RaftLogError):
    """A write failed for a reason other than space. The node must stop. The write may have taken effect."""


class SyncFailed(RaftLogError):
    """A sync failed. The node must stop, because a successful retry would prove nothing. The data may be durable."""


class LogDamaged(RaftLogError):
    """Synced log data is corrupt. Nothing was changed, and the node must not start."""


class StoreFull(RaftLogError):
    """The disk has no space for the store. Earlier writes are intact; free some space and restart the node."""


class StoreFailed(RaftLogError):
    """The store cannot be opened, read or written. The node must stop. A write may have taken effect."""


class TooManyTombstones(RaftLogError):
    """A range read hit more deleted keys than one call may skip. Retry from a later key."""


class DirectoryRefused(RaftLogError):
    """This node cannot use the data directory. The message says why and what to do. Definite."""


class DirectoryInUse(DirectoryRefused):
    """Another process has locked the data directory."""


class DirectoryOfAnotherNode(DirectoryRefused):
    """The data directory belongs to another node or another cluster."""


class DirectoryFormatUnknown(DirectoryRefused):
    """The directory has a format that this version cannot read, or is not a TallyMQ data directory."""


class DirectoryDamaged(DirectoryFormatUnknown):
    """A file that identifies the data directory is damaged. `open_node` appends the recovery advice."""


class DirectoryFull(DirectoryRefused):
    """The disk has too little free space for the node to start."""


def how_to_replace(node: str) -> str:
    """Return the closing clause of an error message that explains how to replace a node's unusable data directory."""
    return (
        f"run `tallymq node replace {node} {node}`, and restart it with the command that this prints and an empty "
        "data directory (if most nodes have lost their data, run `tallymqd recover` on a survivor instead)"
    )
