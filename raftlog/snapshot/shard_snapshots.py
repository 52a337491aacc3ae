"""Snapshots of one shard: how a lagging, new or wiped follower gets the state and its bodies.

This replaces pysyncobj's snapshot mechanism. It uses no clock, thread or socket. The host calls `received` for each
message, `tick` by `next_deadline_ms`, and `synced` after the log's `note_synced`.

- `source` reads the data, taking the pairs from one consistent view of the store.
- `sender` serves one follower at a time, within a window and a rate limit.
- `tombstones` clears runs of deleted keys that would block the event loop.
- `receiver` stages and verifies the snapshot, and installs it with one synced record.
- `admission` decides which new replicas fit on the disk.
- `stage` records the receiver's progress and deletes leftovers.
- `repair` fetches a single damaged body from peers.
- `removal` discards a removed replica by switching to an empty state in the same way.
- `codec` defines the wire format.
"""

from tallymq.raftlog.snapshot.messages import BodyReply, BodyRequest, Chunk, Ending, Envelope, Offer
from tallymq.raftlog.snapshot.receiver import Phase, Receiver
from tallymq.raftlog.snapshot.removal import Removal
from tallymq.raftlog.snapshot.repair import Repair
from tallymq.raftlog.snapshot.sender import Sender
from tallymq.raftlog.snapshot.settings import NEVER_MS, Parts, Rate, Slots, SnapshotSettings
from tallymq.txn.model.types import Reference

__all__ = ["Parts", "Rate", "Slots", "SnapshotSettings", "Snapshots"]


class Snapshots:
    """The sender and receiver of one shard on one node. All shards of the node share `rate` and `slots`."""

    def __init__(self, parts: Parts, settings: SnapshotSettings, rate: Rate, slots: Slots) -> None:
        self._member = parts.member
        self._shard = parts.shard
        self.repair = Repair(parts, settings, rate)
        self.sender = Sender(parts, settings, rate, slots, self.repair)
        self.receiver = Receiver(parts, settings, self.repair)
        self._removal = Removal(parts)

    def make_removable(self) -> None:
        """From now on discard the replica if this node is removed from the shard."""
        self._removal.is_enabled = True

    def behind(self, peer: str) -> None:
        """Queue a snapshot for a follower. Called on the leader."""
        self.sender.behind(peer)

    def received(self, peer: str, envelope: Envelope) -> None:
        """Handle a peer's message. It is dropped if its shard, sender or recipient does not match."""
        is_for_this = (envelope.shard, envelope.from_member, envelope.to_member) == (self._shard, peer, self._member())
        if not is_for_this or self._removal.is_in_progress:
            return
        if isinstance(envelope.message, Offer | Chunk | Ending):
            self.receiver.take(peer, envelope)
        elif isinstance(envelope.message, BodyRequest | BodyReply):
            self.repair.take(peer, envelope)
        else:
            self.sender.take(peer, envelope)

    def connected(self, node: str) -> None:
        """Handle a reconnect, after which messages in flight may be lost."""
        self.sender.connected(node)

    def tick(self) -> None:
        """Run at most one slice of work for each part."""
        self.sender.tick()
        if self._removal.is_due and self.receiver.phase is not Phase.SWITCHING:
            self._removal.begin()
        if not self._removal.is_in_progress:
            self.receiver.tick()
            self.repair.tick()

    def synced(self) -> None:
        """Call after the log's `note_synced`."""
        if self._removal.synced():
            self.receiver.discard_stage()
            self.repair.forget()
            # Delete the old state at once, before anything can read its remains.
            self.receiver.tick()
        elif not self._removal.is_in_progress:
            self.receiver.synced()
            self.repair.synced()

    def damaged(self, reference: Reference) -> None:
        """Repair a batch that a reader found damaged."""
        self.repair.damaged(reference)

    def unreadable(self, index: int) -> None:
        """Repair an applied entry that is unreadable."""
        self.repair.unreadable(index)

    @property
    def bodies_group_commit(self) -> int:
        """The last group commit with a body from a peer, whether or not the state came to use that body."""
        return max(self.receiver.bodies_group_commit, self.repair.bodies_group_commit)

    @property
    def waits_for_sync(self) -> bool:
        """Whether `synced` may have something to do."""
        return self.receiver.is_busy or self._removal.is_in_progress or self.repair.next_deadline_ms < NEVER_MS

    @property
    def next_deadline_ms(self) -> int:
        """The latest time at which `tick` must run."""
        if self._removal.is_in_progress:
            return self.sender.next_deadline_ms
        due_ms = min(self.sender.next_deadline_ms, self.receiver.next_deadline_ms, self.repair.next_deadline_ms)
        return min(due_ms, self.receiver.retry_ms) if self._removal.is_due else due_ms

    @property
    def is_switching(self) -> bool:
        """Whether the shard's new base is appended but not durable. Raft is suspended until it is."""
        return self.receiver.phase is Phase.SWITCHING or self._removal.is_in_progress

    def stop(self) -> None:
        """Close readers of the store."""
        self.sender.stop()
