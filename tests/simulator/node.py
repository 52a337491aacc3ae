"""A simulated node: the real log, replicas, Raft and proposal queues, assembled as in the host.

World events replace the host's event loop, threads and timers: `do` corresponds to one loop iteration.
"""

from collections.abc import Callable, Collection
from functools import partial
from typing import TYPE_CHECKING, Any
from zlib import crc32

from tallymq.raftlog.apply.proposals import Proposals
from tallymq.raftlog.apply.replica import Replica
from tallymq.raftlog.apply.timestamps import Timestamps
from tallymq.raftlog.errors import (
    DiskFull,
    LogDamaged,
    LogFull,
    LogWriteFailed,
    RaftLogError,
    ShardStopped,
    StoreFull,
    SyncFailed,
)
from tallymq.raftlog.maintenance.disk_space import SpaceStatus
from tallymq.raftlog.membership import Place, is_configuration, node_of
from tallymq.raftlog.node.heartbeats import MergedHeartbeats
from tallymq.raftlog.node.placement import DesiredMembers
from tallymq.raftlog.raft.consensus import Consensus, Space
from tallymq.raftlog.raft.journal import Journal
from tallymq.raftlog.raft.messages import Message, VoteReply
from tallymq.raftlog.wal.log import LogSettings
from tallymq.raftlog.wal.payloads import NOWHERE
from tests.simulator.background import BackgroundWork
from tests.simulator.disk import SimulatedDisk, SimulatedStore
from tests.simulator.handle import Handle
from tests.simulator.loop import Crash, ProcessLoop
from tests.simulator.machine import Machine
from tests.simulator.network import HEARTBEATS
from tests.simulator.peers import Peers
from tests.simulator.snapshots import NodeSnapshots
from tests.simulator.watch import Shadow, Violation, WatchedLog

if TYPE_CHECKING:
    from tests.simulator.world import World

FULL_RETRY_US = 250_000
SEAL_IDLE_US = 100_000
START_AGAIN_US = 500_000
"""The supervisor's delay after a failed start."""
QUEUE_BYTES_MAX = 1 << 20
ENTRY_BYTES_MAX = 64 << 10
TIMER_US_MIN = 500


class Node(Machine):
    """A machine whose disk outlives its process. `life` counts process starts and `disk_life` disk replacements."""

    def __init__(self, world: World, name: str) -> None:
        super().__init__(world, name)
        self.chance = world.random(f"node {name}")
        self.disk = SimulatedDisk(self.chance)
        self.store = SimulatedStore()
        self.disk_life = 0
        self.shadows = [Shadow(world.shape.shards)]
        self.disk.point = self.store.point = self.point
        self.life = 0
        self.alive = False
        self.is_lost = self.damaged = False
        self.decayed_at = NOWHERE
        self.paused = False
        self.is_store_full = False
        self.slow_sync_us = self.points = 0
        self.crash_at: int | str = 0
        self.crash_after_vote = False
        self.backlog: list[tuple[int, Callable[..., None], tuple[Any, ...]]] = []
        self.snapshots: NodeSnapshots | None = None
        self.members: dict[int, Consensus] = {}
        self.handles: dict[int, Handle] = {}
        self.replicas: dict[int, Replica] = {}

    @property
    def shadow(self) -> Shadow:
        """The model of what the current disk must hold."""
        return self.shadows[-1]

    @property
    def is_decayed(self) -> bool:
        """Whether the next start may still read a corrupted record above the checkpoint."""
        return self.decayed_at > NOWHERE

    def replace(self) -> None:
        """Restart as an empty machine that is not a member of any shard."""
        self.disk.wipe()
        self.store.wipe()
        self.disk_life += 1
        self.shadows.append(Shadow(self.world.shape.shards))
        self.is_lost = self.damaged = False
        self.decayed_at = NOWHERE
        self.start()

    # The process

    def start(self) -> None:
        """Start a process from the disk's contents."""
        self.life += 1
        self.alive, self.paused = True, False
        self.syncing: int | None = None
        self._is_mark_sync_due = False
        self.full_since_us = self.timer_due_us = -1
        # A node can start on a full disk, and knows that it is full.
        self.is_store_full = self.store.is_full
        consensus = self.world.shape.consensus
        self._capacity, self._space = SpaceStatus(consensus.election_ms_max, consensus.heartbeat_ms), Space.ENOUGH
        self.backlog.clear()
        self._deadlines_ms: dict[int, int] = {}
        settings = LogSettings(
            draw_salt=lambda: self.chance.getrandbits(64),
            segment_bytes=self.world.shape.segment_bytes,
            open_files_max=4,
            may_lose=lambda shard: True,
        )
        try:
            self.log: WatchedLog = WatchedLog.open(self.disk, self.store, settings)  # type: ignore[assignment]
        except Crash as crash:
            self.world.crashed(self, str(crash))
            return
        except LogFull, StoreFull:
            self.world.crashed(self, "no room to start", with_power=False, down_us=START_AGAIN_US)
            return
        except LogDamaged as error:
            if not self.damaged and not self.is_decayed:
                raise Violation(f"{self.name} does not start: {error}") from error
            self.alive = False
            self.is_lost = True
            self.world.note("lost", self.name, "damage found")
            return
        except OSError as error:
            self.world.crashed(self, f"cannot start: {error}", with_power=False, down_us=START_AGAIN_US)
            return
        self.log.shadow, self.log.node = self.shadow, self
        self.world.watch.started(self)
        self.loop = ProcessLoop(self)
        self.peers = Peers(self)
        self.heartbeats = MergedHeartbeats(
            self.members,
            lambda node, payload: self.world.network.send(self.name, node, HEARTBEATS, payload),
            partial(self.world.after, 0, self.do, self.life),
            self.wake,
            self.wall_ms,
        )
        for shard in range(self.world.shape.shards):
            self._make_shard(shard)
        self.peers.start()
        self.duties = BackgroundWork(self)
        self.snapshots = NodeSnapshots(self)
        self.do(self.life, self.duties.start)
        self.do(self.life, self.snapshots.start)
        if self.alive:
            self.world.note("start", self.name)
            self.world.network.refresh()

    def _make_shard(self, shard: int) -> None:
        generation = self.log.shard_state(shard).generation
        replica = Replica(
            shard, self.store, self.log, lambda effects: self.duties.notices(shard, effects), generation=generation
        )
        stamps = Timestamps(self.wall_ms, self.now_ms)

        def lead_or_follow(is_leader: bool) -> None:
            self.world.note("role", self.name, shard, is_leader, consensus.term)
            if is_leader:
                self.world.watch.led(self, shard)
                handle.clock.lead(consensus.clocks_ms)
            else:
                handle.lost_leadership()
            self.duties.role(shard, is_leader)

        bootstrap_members = (
            self.world.bootstrap_members_of(shard) if self.is_bootstrap_member else DesiredMembers(frozenset())
        )
        consensus = Consensus(
            shard=shard,
            node=self.name,
            members=sorted(bootstrap_members.voters),
            learners=tuple(Place(name, name, "", 0) for name in bootstrap_members.learners),
            journal=Journal(self.log, shard),
            apply=partial(self._apply, shard),
            send=partial(self.send, shard),
            merge_heartbeat=partial(self._merge_heartbeat, shard),
            now_ms=self.now_ms,
            random=self.chance,
            settings=self.world.shape.consensus,
            applied_index=replica.applied_index,
            on_role=lead_or_follow,
            may_apply=replica.may_apply,
            may_append=lambda: (
                not self.log.is_full and self.log.tail_bytes < 2 * QUEUE_BYTES_MAX * self.world.shape.shards
            ),
            clock_ms=self.wall_ms,
            on_behind=lambda peer: self.snapshots.behind(shard, peer),
            on_damaged=lambda index: self.snapshots.unreadable(shard, index),
            on_configuration=lambda configuration: self.configured(shard),
            configurations=replica.configurations(),
            directory=self.directory,
        )
        consensus.set_cpu_contended(is_contended=self.world.shape.is_contended)
        handle = Handle(self, consensus, replica, self.log, stamps, Proposals(ENTRY_BYTES_MAX, QUEUE_BYTES_MAX))
        self.members[shard], self.replicas[shard], self.handles[shard] = consensus, replica, handle

    def do(self, life: int, action: Callable[..., None], *arguments: Any) -> None:
        """Run one loop iteration: `action` and everything that it triggers."""
        if life != self.life or not self.alive:
            return
        if self.paused:
            self.backlog.append((life, action, arguments))
            return
        try:
            self.loop.run(self._turn, action, *arguments)
        except Crash as crash:
            self.world.crashed(self, str(crash))
        except (SyncFailed, LogWriteFailed, OSError) as error:
            self.exit(f"{type(error).__name__}: {error}")
        except Exception as error:
            raise Violation(f"{self.name}: {type(error).__name__}: {error}") from error

    def exit(self, reason: str) -> None:
        """Exit as the host does on a fatal error: callers get an unknown outcome and peers see a disconnect."""
        refusal = ShardStopped(reason)
        for handle in self.handles.values():
            handle.abandon(str(refusal))
        self.world.crashed(self, f"exits: {reason}", with_power=False)

    def ended(self) -> None:
        if self.snapshots is not None:
            self.loop.end()
            self.snapshots.stop()
            self.snapshots = None

    def resume(self) -> None:
        """Resume after a pause and process the events queued in the meantime."""
        self.paused = False
        backlog, self.backlog = self.backlog, []
        for life, action, arguments in backlog:
            self.do(life, action, *arguments)

    def point(self, what: str) -> None:
        """Pass a crash point. `crash_at` is the number or name of the point to crash at, or 0 for none."""
        self.points += 1
        if self.crash_at in (self.points, what):
            self.crash_at = 0
            raise Crash(what)

    # The host interface that shards use

    @property
    def write_error(self) -> RaftLogError | None:
        """The error with which proposals are currently rejected, if any."""
        return DiskFull("the disk is full") if self.full_since_us >= 0 or self.is_store_full else None

    def wake(self, _shard: int = 0) -> None:
        """Poll every shard in this iteration."""
        self.touched = None

    proposed = wake

    def configured(self, _shard: int) -> None:
        """Handle a possible change of a shard's members."""
        self.peers.wake()

    def directory_of(self, shard: int, node: str) -> bytes:
        """Return the data directory ID by which a shard may identify a connected node."""
        return self.peers.directory_of(shard, node)

    def send(self, shard: int, peer: str, message: Message) -> None:
        """Send a message to another member."""
        world, member = self.world, self.members[shard].member
        if not self.peers.may_send_to(shard, peer):
            return
        world.watch.sent(self, shard, member, peer, message)
        self.point("before send")
        world.network.send(self.name, node_of(peer), shard, message, member, peer)
        self.point("after send")
        if self.crash_after_vote and type(message) is VoteReply and message.granted and not message.pre_vote:
            self.crash_after_vote = False
            world.voted(self, peer)

    def _merge_heartbeat(self, shard: int, peer: str, term: int, index: int) -> bool:
        world, node = self.world, node_of(peer)
        is_supported = world.shape.merges_heartbeats and "d" not in (self.name, node)
        may_merge = is_supported and self.peers.may_send_to(shard, peer)
        if may_merge:
            self.heartbeats.add(node, shard, term, index)
        return may_merge

    def receive(self, shard: int, peer: str, message: Message | bytes, member: str, to_member: str) -> None:
        if shard == HEARTBEATS and isinstance(message, bytes):
            self.world.note("receive", self.name, peer, shard, "Heartbeats", len(message))
            self.heartbeats.received(peer, message)
            return
        if isinstance(message, bytes):
            self.world.note("snapshot", self.name, peer, shard, len(message))
            self.snapshots.received(peer, shard, message)
            return
        self.world.note("receive", self.name, peer, shard, type(message).__name__, message.term)
        self.touched = (shard,)
        self.members[shard].received(member or peer, message, to_member)

    def peer_connected(self, peer: str) -> None:
        self.peers.connected(peer)
        for member in self.members.values():
            member.connected(peer)
        self.snapshots.connected(peer)
        self.duties.service.peer_connected(peer)

    def peer_disconnected(self, peer: str) -> None:
        self.peers.disconnected(peer)
        for member in self.members.values():
            member.disconnected(peer)
        self.duties.service.peer_disconnected(peer)

    def _apply(self, shard: int, index: int, term: int, payload: bytes) -> object:
        watch = self.world.watch
        watch.applies(self, shard, index, term)
        try:
            results = self.replicas[shard].apply(index, term, payload)
        except Exception as error:
            raise Violation(f"{self.name} cannot apply {index} of shard {shard}: {error!r}") from error
        watch.applied_one(self, shard, index, (term, crc32(payload), crc32(repr(results).encode())))
        if is_configuration(payload):
            self.world.roster.applied(shard, index, payload)
        return results

    # Group commits

    def _turn(self, action: Callable[..., None], *arguments: Any) -> None:
        """Run `action`, then poll the shards it may have affected: one for a Raft message, otherwise usually all."""
        self.touched: tuple[int, ...] | None = None
        action(*arguments)
        touched: Collection[int] = self.members if self.touched is None else self.touched
        now_ms = self.now_ms()
        if self._space is not Space.ENOUGH or self.write_error is not None:
            self._tell_space()
        for shard in touched:
            if self.members[shard].next_deadline_ms <= now_ms:
                self.members[shard].tick()
        if self.syncing is None:
            for shard in touched:
                self.handles[shard].gather()
            self._write()
        for shard in touched:
            member = self.members[shard]
            self._deadlines_ms[shard] = member.next_deadline_ms
            if member.is_stopped and not self.damaged:
                raise Violation(f"{self.name} stopped shard {shard}: {member.health}")
        self._set_timer(now_ms)
        if self.is_decayed and self.log.flushes.start_segment > self.decayed_at.segment:
            self.decayed_at = NOWHERE
        if self.touched is None:
            self.snapshots.look()

    def _tell_space(self) -> None:
        space = self._capacity.space(self.local_us() / 1e6, is_refused=self.write_error is not None)
        for member in self.members.values() if space is not self._space else ():
            member.set_space(space)
        self._space = space

    def _write(self) -> None:
        try:
            written = self.log.write_group_commit()
        except LogFull:
            self._no_space()
            self.world.after(FULL_RETRY_US, self.do, self.life, lambda: None)
            return
        if written is None:
            return
        self.full_since_us = -1
        self.syncing = written
        self.world.after(self.world.sync_us(self), self.do, self.life, self._synced, written)

    def _no_space(self) -> None:
        if self.full_since_us < 0:
            self.full_since_us = self.world.now_us
            self._refuse_waiting()

    def store_full(self) -> None:
        """Reject writes after a store flush ran out of space, until a flush succeeds."""
        if not self.is_store_full:
            self.is_store_full = True
            self.world.note("store full", self.name)
            self._refuse_waiting()

    def _refuse_waiting(self) -> None:
        for handle in self.handles.values():
            handle.refuse_waiting(DiskFull("the disk is full"))

    def _synced(self, written: int) -> None:
        self.syncing = None
        self.log.sync()
        self.log.reached_disk(written)
        shards = self.log.note_synced(written)
        self.shadow.acknowledged = self.log._writer.synced_end.position
        if not self._is_mark_sync_due:
            self._is_mark_sync_due = True
            self.world.after(SEAL_IDLE_US, self.do, self.life, self._sync_mark)
        for shard in sorted(shards):
            self.members[shard].synced()
            self.members[shard].advance()
        self.snapshots.synced()
        self.world.after(SEAL_IDLE_US, self.do, self.life, self._seal, self.log.open_group_commit)

    def _sync_mark(self) -> None:
        self._is_mark_sync_due, self.touched = False, ()
        self.log.high_mark.begin_sync()
        self.log.high_mark.synchronize()
        self.shadow.marked = self.shadow.acknowledged

    def _seal(self, open_group_commit: int) -> None:
        if self.log.open_group_commit == open_group_commit and self.syncing is None:
            self.log.seal()

    def _set_timer(self, now_ms: int) -> None:
        world = self.world
        wait_ms = min(self._deadlines_ms.values()) - now_ms
        grid_ms = world.shape.consensus.heartbeat_ms // 5
        if wait_ms > grid_ms:
            # Align to a grid, as the host does, so that the heartbeats of all shards are sent together.
            wait_ms += -(now_ms + wait_ms) % grid_ms
        wait_us = max(int(min(wait_ms, 60_000) * 1000 / self.rate), TIMER_US_MIN)
        due_us = world.now_us + wait_us
        if self.timer_due_us < 0 or due_us < self.timer_due_us:
            self.timer_due_us = due_us
            world.at(due_us, self._timed, self.life, due_us)

    def _timed(self, life: int, due_us: int) -> None:
        if life == self.life and due_us == self.timer_due_us:
            self.timer_due_us = -1
            self.do(life, lambda: None)
