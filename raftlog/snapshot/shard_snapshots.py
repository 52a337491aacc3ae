"""Snapshots of one shard: how a follower behind the leader's log, a new or a wiped one, gets the state and its bodies.

Nothing here knows a clock, a thread or a socket. It is driven like everything else in this room: `received`, `tick` at
`next_deadline_ms`, `synced` after the log's `note_synced`. The ideas, a file each:
- `snapshot_source`     what is sent, read from one consistent view of the store;
- `snapshot_awaited`    what is damaged there and comes from another node, if that takes no more than seconds;
- `snapshot_sender`     one follower at a time, within a window and a rate;
- `snapshot_tombstones` what was deleted, and would hold the loop there;
- `snapshot_receiver`   collected beside the state in use, checked, switched by one synced record;
- `snapshot_intake`     which new copies fit on the disk;
- `snapshot_stage`      how far it came, and what is swept away;
- `repair`              a single damaged body, asked of the others;
- `removal`             a copy that was taken away from the node: the state of nothing, switched to in the same way;
- `snapshot_codec`      the bytes.
docs/decisions/0009-snapshots.md tells why each step stands a crash.

This is override O5, snapshots (decision 0003).
"""

from __future__ import annotations

from tallymq.raftlog.snapshot.messages import BodyFound, BodyWanted, Ending, Envelope, Offer, Pieces
from tallymq.raftlog.snapshot.receiver import Phase, Receiver
from tallymq.raftlog.snapshot.removal import Removal
from tallymq.raftlog.snapshot.repair import Repair
from tallymq.raftlog.snapshot.sender import Sender
from tallymq.raftlog.snapshot.settings import NEVER_MS, Parts, Rate, Slots, SnapshotSettings
from tallymq.txn.model.types import Reference

__all__ = ["Parts", "Rate", "Slots", "SnapshotSettings", "Snapshots"]


class Snapshots:
    """Both ends of one shard on one node. `rate` and `slots` are shared by all shards of the node."""

    def __init__(self, parts: Parts, settings: SnapshotSettings, rate: Rate, slots: Slots) -> None:
        self._member = parts.member
        self._shard = parts.shard
        self.repair = Repair(parts, settings, rate)
        self.sender = Sender(parts, settings, rate, slots, self.repair)
        self.receiver = Receiver(parts, settings, self.repair)
        self._removal = Removal(parts)

    def behind(self, peer: str) -> None:
        """A follower needs a snapshot; called where this node leads."""
        self.sender.behind(peer)

    def received(self, peer: str, envelope: Envelope) -> None:
        """Take a word of a peer; what is said to or by another member, or about another shard, is dropped."""
        is_for_this = (envelope.shard, envelope.from_member, envelope.to_member) == (self._shard, peer, self._member())
        if not is_for_this or self._removal.is_under_way:
            return
        if isinstance(envelope.message, Offer | Pieces | Ending):
            self.receiver.take(peer, envelope)
        elif isinstance(envelope.message, BodyWanted | BodyFound):
            self.repair.take(peer, envelope)
        else:
            self.sender.take(peer, envelope)

    def connected(self, node: str) -> None:
        """A link came up: what was on its way over it may be lost."""
        self.sender.connected(node)

    def tick(self) -> None:
        """Do what is due: one slice at most of each end."""
        self.sender.tick()
        if self._removal.is_due and self.receiver.phase is not Phase.SWITCHING:
            self._removal.begin()
        if not self._removal.is_under_way:
            self.receiver.tick()
            self.repair.tick()

    def synced(self) -> None:
        """Call after the log's `note_synced`."""
        if self._removal.synced():
            self.receiver.begin_anew()
            self.repair.forget()
            # In this very turn, before anybody looks at what is left.
            self.receiver.tick()
        elif not self._removal.is_under_way:
            self.receiver.synced()
            self.repair.synced()

    def damaged(self, reference: Reference) -> None:
        """Somebody read these bytes, and they are not what was stored: have them repaired."""
        self.repair.damaged(reference)

    def unreadable(self, index: int) -> None:
        """What is held of an applied entry cannot be read: have it repaired."""
        self.repair.unreadable(index)

    @property
    def waits_for_sync(self) -> bool:
        """Whether `synced` may have something to do."""
        return self.receiver.is_busy or self._removal.is_under_way or self.repair.next_deadline_ms < NEVER_MS

    @property
    def next_deadline_ms(self) -> int:
        """When `tick` has something to do at the latest."""
        if self._removal.is_under_way:
            return self.sender.next_deadline_ms
        due_ms = min(self.sender.next_deadline_ms, self.receiver.next_deadline_ms, self.repair.next_deadline_ms)
        return min(due_ms, self.receiver.retry_ms) if self._removal.is_due else due_ms

    @property
    def is_switching(self) -> bool:
        """Whether the shard's base is on its way to the disk: its consensus is suspended until it is there."""
        return self.receiver.phase is Phase.SWITCHING or self._removal.is_under_way

    def stop(self) -> None:
        """Close readers of the store."""
        self.sender.stop()
