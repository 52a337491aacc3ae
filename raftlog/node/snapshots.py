"""Runs the snapshots of all shards, giving them event loop time, the peer links and store flushes.

Work runs for a few milliseconds at a time, however many shards are busy, and then pauses for as long. A failure here
comes from the store or the log, so it stops the node.
"""

import asyncio
import logging
from collections.abc import Callable, Sequence
from functools import partial
from typing import Protocol

from tallymq.raftlog.errors import Accepts, DiskFull, RaftLogError
from tallymq.raftlog.membership import node_of
from tallymq.raftlog.node.opening import Opened
from tallymq.raftlog.node.shard_builder import Shard, now_ms
from tallymq.raftlog.settings import METADATA_SHARD, HostSettings
from tallymq.raftlog.snapshot.admission import ReplicaAdmission
from tallymq.raftlog.snapshot.codec import decode_snapshot, encode_snapshot
from tallymq.raftlog.snapshot.messages import Envelope
from tallymq.raftlog.snapshot.settings import Flushes
from tallymq.raftlog.snapshot.shard_snapshots import Parts, Rate, Slots, Snapshots, SnapshotSettings
from tallymq.raftlog.storage.disk import total_bytes
from tallymq.raftlog.transport.codec import DecodeError
from tallymq.raftlog.transport.framing import KIND_SNAPSHOT, Bytes, Frame
from tallymq.txn.model.types import ALL_METADATA, Effect, Reference

LOG = logging.getLogger(__name__)

SLICE_S_MAX = 0.002
"""No new slice of work starts after this long. One slice takes up to 3 ms."""
PAUSE_S_MAX = 0.005
IDLE_S_MAX = 60.0
WARN_AGAIN_MS = 3_600_000
"""Minimum interval between warnings about one unreadable entry, whose repair may be retried indefinitely."""
WARNED_MAX = 1_024


class SnapshotHost(Protocol):
    """The part of the host that snapshots use."""

    @property
    def write_error(self) -> RaftLogError | None:
        """The error with which the node currently rejects proposals, or None."""

    @property
    def free_bytes(self) -> int:
        """Free disk space at the last check."""

    def wake(self, shard: int) -> None:
        """Schedule a group commit step for the shard."""

    def fail(self, reason: str) -> None:
        """Stop the node."""

    def notices(self, shard: int, effects: Sequence[Effect]) -> None:
        """Report that a shard's state has changed."""


class SnapshotLinks(Protocol):
    """The part of `Links` that snapshots use."""

    def send(self, peer: str, shard: int, payload: Sequence[Bytes], urgent: bool, kind: int) -> bool:
        """Send a frame. Return False if it was dropped."""


class HostSnapshots:
    """Drives the snapshots of all shards. Everything runs on the event loop."""

    def __init__(
        self,
        settings: HostSettings,
        opened: Opened,
        shards: Sequence[Shard],
        links: SnapshotLinks,
        flushes: Flushes,
        host: SnapshotHost,
    ) -> None:
        self._loop = asyncio.get_running_loop()
        self._links = links
        self._is_fully_replicated = settings.is_fully_replicated
        self._host = host
        self._intake = ReplicaAdmission(
            self._taken,
            lambda: host.free_bytes - settings.free_bytes_min,
            total_bytes(settings.data_directory),
            now_ms,
        )
        self._timer: asyncio.TimerHandle | None = None
        self._stopped = False
        # Shards that were waiting for a log sync after the last event. Usually empty.
        self._waiting: list[int] = []
        self._steps = 0
        # When each unreadable entry was last logged, by (shard, index).
        self._warned_ms: dict[tuple[int, int], int] = {}
        self._opened, self._flushes = opened, flushes
        self._settings = SnapshotSettings(bytes_per_s=settings.snapshot_bytes_per_second)
        self._slots = Slots(self._settings.sends_max)
        self.rate = Rate(self._settings.bytes_per_s, now_ms())
        """The rate limit on what this node sends to build replicas: snapshots, and old entries for new learners."""
        self.shards: dict[int, Snapshots] = {}
        for shard in shards:
            self.add_shard(shard)

    def add_shard(self, shard: Shard) -> None:
        """Serve one more shard."""
        parts = self._parts(self._opened, shard, self._flushes)
        self.shards[parts.shard] = Snapshots(parts, self._settings, self.rate, self._slots)
        shard.handle.on_damaged = partial(self._damaged, parts.shard)

    def use_partial_replication(self) -> None:
        """From now on discard the replicas that are removed from this node."""
        self._is_fully_replicated = False
        for number in self.shards.keys() - {METADATA_SHARD}:
            self.shards[number].make_removable()
        self._reschedule()

    def _parts(self, opened: Opened, shard: Shard, flushes: Flushes) -> Parts:
        number = shard.handle.number
        return Parts(
            shard=number,
            member=lambda: shard.consensus.member,
            store=opened.store,
            log=opened.log,
            replica=shard.replica,
            place=shard.consensus,
            flushes=flushes,
            configuration=shard.consensus.configuration_at,
            send=self._send,
            now_ms=now_ms,
            installed=partial(self._installed, number),
            peers=lambda: sorted(shard.consensus.configuration.names - {shard.consensus.member}),
            intake=self._intake,
            is_removable=not self._is_fully_replicated and number != METADATA_SHARD,
        )

    def _taken(self) -> Accepts | None:
        rejection = self._host.write_error
        return rejection.taken if isinstance(rejection, DiskFull) else None

    @property
    def rejects_new_replicas(self) -> bool:
        """Whether a new replica is waiting for disk space on this node."""
        return self._intake.refuses

    @property
    def installed(self) -> int:
        """The number of snapshots installed since startup."""
        return sum(shard.receiver.installed_count for shard in self.shards.values())

    def retain_after(self, shard: int, is_short: bool) -> int:
        """Return the index after which the log must keep all entries for lagging followers, or 0."""
        return self.shards[shard].sender.retain_after(is_short=is_short)

    @property
    def repaired_bodies(self) -> int:
        """The number of damaged bodies repaired since startup."""
        return sum(shard.repair.repaired_count for shard in self.shards.values())

    def is_repairing(self, shard: int) -> bool:
        """Return whether a shard is fetching damaged bodies from its peers."""
        return self.shards[shard].repair.is_busy

    @property
    def sent_bytes(self) -> int:
        """Snapshot bytes sent since startup."""
        return sum(shard.sender.sent_bytes for shard in self.shards.values())

    def start(self) -> None:
        """Start the timer, which also handles work left by a previous process."""
        self._reschedule()

    def stop(self) -> None:
        """Stop all snapshot work and close its store readers."""
        self._stopped = True
        if self._timer is not None:
            self._timer.cancel()
        for shard in self.shards.values():
            shard.stop()

    # Events

    def behind(self, shard: int, peer: str) -> None:
        """Handle a follower that needs entries which the leader's log no longer has."""
        self._do(lambda snapshots: snapshots.behind(peer), shard)

    def connected(self, peer: str) -> None:
        """Handle a peer's connection."""
        self._do(lambda snapshots: snapshots.connected(peer), *self.shards)

    def members_changed(self, *shards: int) -> None:
        """Re-check these shards, because this node may have been removed from them."""
        self._do(Snapshots.tick, *shards)

    def received(self, peer: str, frame: Frame) -> None:
        """Handle a snapshot frame. Raises DecodeError, after which the connection should be closed."""
        envelope = decode_snapshot(frame.payload)
        if envelope.shard != frame.shard or envelope.shard not in self.shards:
            raise DecodeError(f"a snapshot of shard {envelope.shard} in a frame for shard {frame.shard}")
        # A node may act only for the member that it hosts.
        member = envelope.from_member if node_of(envelope.from_member) == peer else peer
        self._do(lambda snapshots: snapshots.received(member, envelope), envelope.shard)

    def _damaged(self, shard: int, reference: Reference) -> None:
        LOG.warning(
            "entry %d of shard %d is damaged here; requesting it from peers",
            reference.index,
            shard,
            extra={"shard": shard},
        )
        self._do(lambda snapshots: snapshots.damaged(reference), shard)

    def unreadable(self, shard: int, index: int) -> None:
        """Request repair of an applied entry that cannot be read locally."""
        warned_ms, now = self._warned_ms.get((shard, index)), now_ms()
        if warned_ms is None or now - warned_ms >= WARN_AGAIN_MS:
            if len(self._warned_ms) >= WARNED_MAX:
                self._warned_ms.clear()
            self._warned_ms[shard, index] = now
            LOG.warning(
                "entry %d of shard %d cannot be read here; requesting it from peers",
                index,
                shard,
                extra={"shard": shard},
            )
        self._do(lambda snapshots: snapshots.unreadable(index), shard)

    def synced(self) -> None:
        """Handle a completed group commit."""
        self._do(Snapshots.synced, *self._waiting)

    # Internals

    def _do(self, action: Callable[[Snapshots], None], *numbers: int) -> None:
        """Run `action` on the given shards, then reschedule once, because rescheduling scans all shards."""
        if numbers:
            self._act(action, numbers)
            self._reschedule()

    def _act(self, action: Callable[[Snapshots], None], numbers: Sequence[int]) -> None:
        if self._stopped:
            return
        try:
            for number in numbers:
                action(self.shards[number])
        except Exception as error:
            LOG.exception("snapshot processing failed")
            self._stopped = True
            self._host.fail(f"a snapshot could not be taken or sent: {error}")
            return
        for number in numbers:
            # The action may have changed Raft state too.
            self._host.wake(number)

    def _reschedule(self, pause_s: float = 0.0) -> None:
        """Set the timer for the earliest deadline, but at least `pause_s` from now."""
        if self._stopped:
            return
        self._waiting = [number for number, shard in self.shards.items() if shard.waits_for_sync]
        due_ms = min(shard.next_deadline_ms for shard in self.shards.values()) - now_ms()
        if self._timer is not None:
            self._timer.cancel()
        self._timer = self._loop.call_later(min(max(due_ms / 1000, pause_s), IDLE_S_MAX), self._run_once)

    def _run_once(self) -> None:
        begun, now = self._loop.time(), now_ms()
        due = [number for number, shard in self.shards.items() if shard.next_deadline_ms <= now]
        # Rotate the order, because there may not be time for every shard.
        self._steps += 1
        first = self._steps % max(len(due), 1)
        self._act(partial(self._tick, begun), due[first:] + due[:first])
        # Yield the loop for as long as this step took.
        self._reschedule(min(self._loop.time() - begun, PAUSE_S_MAX))

    def _tick(self, begun_s: float, snapshots: Snapshots) -> None:
        """Run one slice of a shard's work if this step has time left."""
        if self._loop.time() - begun_s < SLICE_S_MAX:
            snapshots.tick()

    def _send(self, peer: str, envelope: Envelope, urgent: bool) -> bool:
        return self._links.send(node_of(peer), envelope.shard, encode_snapshot(envelope), urgent, KIND_SNAPSHOT)

    def _installed(self, shard: int) -> None:
        LOG.info("shard %d of this node was rebuilt from a snapshot", shard, extra={"shard": shard})
        self._host.notices(shard, (ALL_METADATA,))
