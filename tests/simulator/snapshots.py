"""Drive one node's snapshots and log reclamation, supplying the timers, messages and flushes that the host would."""

import sys
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING

from tallymq.raftlog.apply.state_format import SPARSE_LOG_FORMAT, raised_to
from tallymq.raftlog.errors import Accepts
from tallymq.raftlog.maintenance.reclaiming import Reclaiming
from tallymq.raftlog.membership import VOTERS_MAX, node_of
from tallymq.raftlog.settings import METADATA_SHARD
from tallymq.raftlog.snapshot.admission import ReplicaAdmission
from tallymq.raftlog.snapshot.codec import decode_snapshot, encode_snapshot
from tallymq.raftlog.snapshot.messages import Envelope
from tallymq.raftlog.snapshot.shard_snapshots import Parts, Rate, Slots, Snapshots, SnapshotSettings
from tallymq.txn.model.types import ALL_METADATA, Reference
from tests.simulator.corruption import is_damage_injected

if TYPE_CHECKING:
    from tests.simulator.node import Node

SETTINGS = SnapshotSettings(
    bytes_per_s=4 << 20,
    message_bytes=4 << 10,
    window_bytes=16 << 10,
    retry_ms=500,
    patience_ms=5_000,
    progress_ms_max=60_000,
    view_ms_max=200,
)
TURN_US_MIN = 1_000
IDLE_US_MAX = 60_000_000
RECLAIM_US = (1_000_000, 5_000_000)
KEPT_BYTES = 64 << 10
SHORT_US = 10_000_000
ERASURE_CHANCE = 0.1


class NodeSnapshots:
    """The snapshots and reclamation of one node process."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._world = node.world
        self._due_us = -1
        # Choose what a disk that is low on space still accepts. Some nodes are low for ten seconds in every twenty.
        chance = node.world.random(f"space {node.name} {node.life}")
        self._short, self._is_short_often = chance.choice(list(Accepts)), chance.random() < 0.5
        self._intake = ReplicaAdmission(self._taken, node.disk.free_bytes, 0, node.now_ms)
        rate, slots = Rate(SETTINGS.bytes_per_s, node.now_ms()), Slots(SETTINGS.sends_max)
        self.shards = {shard: Snapshots(self._parts(shard), SETTINGS, rate, slots) for shard in node.members}
        live_share_max = node.chance.choice((0.2, 0.6, 1.0))
        for shard in self.shards:
            node.handles[shard].on_damaged = partial(self._damaged, shard)
        self._reclaiming = Reclaiming(node.log, node.store, node.replicas, live_share_max, self._drop_prefix)
        self._reclaiming.kept_bytes = KEPT_BYTES
        # Half of the clusters finish their upgrade, after which logs get gaps and sparse copies.
        self._is_upgraded = node.world.random("sparse log").random() < 0.5
        self._erasures = node.world.random(f"erasures {node.name} {node.life}")
        self._is_erasing = False

    def _taken(self) -> Accepts | None:
        is_short = self._is_short_often and self._world.now_us // SHORT_US % 2 == 0
        return self._short if is_short or self._node.write_error is not None else None

    def _parts(self, shard: int) -> Parts:
        node = self._node
        return Parts(
            shard=shard,
            member=lambda: node.members[shard].member,
            store=node.store,
            log=node.log,
            replica=node.replicas[shard],
            place=node.members[shard],
            flushes=node.duties,
            configuration=lambda index: node.members[shard].configuration_at(index),
            send=self._send,
            now_ms=node.now_ms,
            installed=partial(self._installed, shard),
            peers=lambda: sorted(node.members[shard].configuration.names - {node.members[shard].member}),
            intake=self._intake,
            is_removable=self._world.shape.copies < VOTERS_MAX and shard != METADATA_SHARD,
        )

    def start(self) -> None:
        """Resume the work that an earlier process left."""
        self.look()
        self._plan_reclaim()

    def stop(self) -> None:
        """Close the store's readers when the process ends."""
        for shard in self.shards.values():
            shard.stop()

    # Events

    def behind(self, shard: int, peer: str) -> None:
        self._world.note("behind", self._node.name, peer, shard)
        self.shards[shard].behind(peer)
        self.look()

    def _damaged(self, shard: int, reference: Reference) -> None:
        """Start a repair. The shard calls this method while it handles the error of the read."""
        if is_damage_injected(self._node.disk, self._node.log, shard, reference.index):
            self._world.injected_errors.append(sys.exception())
        self.shards[shard].damaged(reference)
        self.look()

    def unreadable(self, shard: int, index: int) -> None:
        self.shards[shard].unreadable(index)
        self.look()

    def connected(self, peer: str) -> None:
        for shard in self.shards.values():
            shard.connected(peer)

    def members_changed(self, shard: int) -> None:
        """Handle a membership change, which may have removed this node from the shard."""
        self.shards[shard].tick()
        self.look()

    def received(self, peer: str, shard: int, frame: bytes) -> None:
        envelope = decode_snapshot(frame)
        # As in the host, a machine may send only on behalf of its own member.
        member = envelope.from_member if node_of(envelope.from_member) == peer else peer
        self.shards[shard].received(member, envelope)
        self.look()

    def synced(self) -> None:
        for shard in self.shards.values():
            if shard.waits_for_sync:
                shard.synced()

    def _send(self, peer: str, envelope: Envelope, urgent: bool) -> bool:
        node = self._node
        node.point("before send")
        self._world.network.send(node.name, node_of(peer), envelope.shard, b"".join(encode_snapshot(envelope)))
        node.point("after send")
        return True

    def _installed(self, shard: int) -> None:
        self._world.installed += 1
        self._world.note("installed", self._node.name, shard, self._node.replicas[shard].applied_index)
        self._node.duties.notices(shard, (ALL_METADATA,))

    # Time

    def look(self) -> None:
        """Schedule a tick for the next deadline."""
        node, world = self._node, self._world
        wait_ms = min([shard.next_deadline_ms for shard in self.shards.values()]) - node.now_ms()
        due_us = world.now_us + min(max(int(wait_ms * 1_000 / node.rate), TURN_US_MIN), IDLE_US_MAX)
        if self._due_us < 0 or due_us < self._due_us:
            self._due_us = due_us
            world.at(due_us, self._timed, node.life, due_us)

    def _timed(self, life: int, due_us: int) -> None:
        if life == self._node.life and due_us == self._due_us:
            self._due_us = -1
            self._node.do(life, self._tick)

    def _tick(self) -> None:
        now_ms = self._node.now_ms()
        for shard in self.shards.values():
            if shard.next_deadline_ms <= now_ms:
                shard.tick()

    # Files

    def _plan_reclaim(self) -> None:
        self._after(self._node.chance.randrange(*RECLAIM_US), self._reclaim)

    def _after(self, delay_us: int, action: Callable[[], None]) -> None:
        self._world.after(delay_us, self._node.do, self._node.life, action)

    def _reclaim(self) -> None:
        """Run one reclamation step, then schedule the next: at once, after a group commit, or with the next pass."""
        node = self._node
        node.touched = ()
        more = self._reclaiming.step()
        if more is None:
            node.log.flushes.remove(node.log.flushes.detach())
            if self._is_upgraded:
                self._erase_sometimes()
            self._plan_reclaim()
        else:
            self._after(1_000 if more else 50_000, self._reclaim)

    def _erase_sometimes(self) -> None:
        node = self._node
        if raised := raised_to(node.store, SPARSE_LOG_FORMAT):
            node.store.write(raised)
        if self._is_erasing and not self._reclaiming.unerased_bytes:
            self._is_erasing = False
            self._world.note("erased", node.name)
        elif not self._is_erasing and self._erasures.random() < ERASURE_CHANCE:
            self._is_erasing = True
            self._reclaiming.erase()

    def _drop_prefix(self, shard: int, index: int) -> None:
        """Drop a log prefix as the host does, keeping the entries that must follow a snapshot in progress."""
        log, floor = self._node.log, self.shards[shard].sender.retain_after(is_short=self._taken() is not None)
        index = min(index, floor) if floor else index
        term = log.term_at(shard, index)
        if term is None or index <= log.base_index(shard):
            return
        self._world.note("prefix", self._node.name, shard, index)
        log.drop_prefix(shard, index, term, self._node.members[shard].configuration_at(index))
        self._node.members[shard].rebase()
        self._node.touched = None
