"""The host: opens a node's data, starts its shards and connects them to the log, the peers and the event loop.

- One event loop owns all state. Threads only do blocking disk I/O and report back through the loop.
- After a disk failure the node stops responding at once: links close and in-flight proposals get OutcomeUnknown.
- A fault in one shard does not affect the others.
"""

import asyncio
import logging
import ssl
from collections import Counter
from collections.abc import Callable, Collection, Mapping, Sequence
from functools import partial
from typing import Protocol

from tallymq.raftlog.errors import DiskFull, RaftLogError, ShardStopped
from tallymq.raftlog.maintenance.disk_space import SpacePolicy, SpaceStatus
from tallymq.raftlog.maintenance.disk_speed import DiskStatus
from tallymq.raftlog.membership import Membership, node_of
from tallymq.raftlog.node.disk_watch import DiskWatch
from tallymq.raftlog.node.eraser import Eraser
from tallymq.raftlog.node.exports import Exports
from tallymq.raftlog.node.group_commit import GroupCommitter
from tallymq.raftlog.node.heartbeats import MergedHeartbeats
from tallymq.raftlog.node.mark_syncer import MarkSyncer
from tallymq.raftlog.node.members import HostMembers
from tallymq.raftlog.node.opening import Opened, close, identity_of, open_node
from tallymq.raftlog.node.placement import successors
from tallymq.raftlog.node.reclaimer import Reclaimer
from tallymq.raftlog.node.scrubber import Scrubber
from tallymq.raftlog.node.shard import OK, ShardHandle
from tallymq.raftlog.node.shard_builder import make_shard, now_ms, wall_ms
from tallymq.raftlog.node.snapshots import HostSnapshots
from tallymq.raftlog.node.upkeep import Upkeep
from tallymq.raftlog.node.worker import Worker
from tallymq.raftlog.raft.messages import AppendEntries, Message
from tallymq.raftlog.raft.progress import PeerProgress
from tallymq.raftlog.raft.rejoin import LOST
from tallymq.raftlog.settings import SHARDS_MAX, HostSettings, Member
from tallymq.raftlog.storage.empty_ranges import EmptyRanges
from tallymq.raftlog.transport.codec import DecodeError, decode_addressed, encode_message
from tallymq.raftlog.transport.framing import KIND_HEARTBEATS, KIND_SERVICE, KIND_SNAPSHOT, Frame
from tallymq.raftlog.transport.links import Links
from tallymq.txn.model.types import Effect

__all__ = ["Host", "HostListener", "HostSettings", "ShardHandle"]

LOG = logging.getLogger(__name__)

TRANSFER_SHARE = 0.2
"""Fraction of `stop_ms_max` allowed for leadership transfers."""
DRAIN_SHARE = 0.5
"""Fraction of `stop_ms_max` allowed for draining proposals, and again for the final flush."""


class HostListener(Protocol):
    """Receives a host's events. Methods are called on the event loop and must return quickly."""

    def effects(self, shard: int, effects: Sequence[Effect]) -> None:
        """An entry was applied and produced these notices (its effects other than Put and Delete)."""

    def leadership(self, shard: int, is_leader: bool) -> None:
        """This node lost leadership, or gained it and has applied every acknowledged entry."""

    def leader_changed(self, shard: int) -> None:
        """This node has begun to follow a leader, or has become ready to lead."""

    def membership_changed(self, shard: int) -> None:
        """The shard's members changed, or this node learned that it was removed from the shard."""

    def peer_connected(self, peer: str) -> None:
        """The peer's service can now receive messages. Nothing sent on an earlier connection will still arrive."""

    def peer_disconnected(self, peer: str) -> None:
        """The peer's service can no longer receive messages."""

    def peer_message(self, peer: str, payload: bytes | memoryview) -> None:
        """The peer's service sent a message. Messages arrive in the order sent."""

    def stopped(self, reason: str) -> None:
        """The node has failed and no longer responds. The process must exit."""


class Host:
    """A running node. Create it with `start`."""

    def __init__(self, settings: HostSettings, listener: HostListener, opened: Opened, software_version: str) -> None:
        self._loop = loop = asyncio.get_running_loop()
        self._settings = settings
        self._listener = listener
        self._opened = opened
        self._failure: ShardStopped | None = None
        self._full: DiskFull | None = None
        self._space_policy = SpacePolicy(settings)
        self._space_status = SpaceStatus(settings.election_ms_max, settings.heartbeat_ms)
        self._free_bytes = 0
        self.rejects_new_replicas = False
        self._stopping: asyncio.Task[None] | None = None
        self._tasks: dict[object, asyncio.Task[None]] = {}
        self._syncer = Worker("tallymq-sync", loop)
        self._upkeep_worker = Worker("tallymq-upkeep", loop)
        self._mark_syncer = MarkSyncer(opened.log.high_mark, settings.seal_idle_ms, self.fail)
        self._links = Links(settings, identity_of(settings, software_version, opened.start), self)
        self._membership = HostMembers(settings, self._links, self._members_changed, self.fail, self._bind)
        may_bootstrap = self._membership.bootstrap.may_bootstrap
        self._make_shard = partial(make_shard, settings, opened, self, may_bootstrap, EmptyRanges())
        # The log may hold added shards that the flushed state of the metadata shard does not list yet.
        count = max(settings.shard_count, opened.log.shard_count)
        made = [self._make_shard(number, count) for number in range(count)]
        self._members = {shard.handle.number: shard.consensus for shard in made}
        self._replicas = {shard.handle.number: shard.replica for shard in made}
        self._handles = {shard.handle.number: shard.handle for shard in made}
        self.shards: Mapping[int, ShardHandle] = dict(self._handles)
        """The shards by number. The mapping is replaced, not changed, when a shard is added, so a task may await in the
        middle of iterating over it.
        """
        self._upkeep = Upkeep(
            settings,
            opened.ballast,
            opened.store,
            opened.log,
            self._replicas,
            self._upkeep_worker,
            self._note_free_space,
            self.fail,
        )
        self.reclaiming = Reclaimer(
            settings, opened.log, opened.store, self._replicas, self._members, self._upkeep, self.wake, self.fail
        )
        self.snapshots = HostSnapshots(settings, opened, made, self._links, self._upkeep, self)
        self.reclaiming.serve(self.snapshots.retain_after, self.snapshots.unreadable)
        self.scrubbing = Scrubber(
            settings, opened, self._replicas, self._upkeep_worker, self.snapshots, self._is_rebuilding, self.fail
        )
        self.eraser = Eraser(opened, self._replicas, self.reclaiming, self.snapshots, self._upkeep, self.fail)
        self.exports = Exports(opened, self._upkeep, self.snapshots.unreadable)
        self._committer = GroupCommitter(
            opened.log,
            self._syncer,
            self._members,
            self._handles,
            now_ms=now_ms,
            tick_grid_ms=settings.heartbeat_ms // 5,
            seal_idle_ms=settings.seal_idle_ms,
            slow_ms=settings.election_ms_max,
            flush=self._links.flush,
            after_commit=self._after_commit,
            on_full=self._log_full,
            on_slow=self._report_space,
            on_failed=self.fail,
        )
        self._disk_watch = DiskWatch(settings.data_directory, self._syncer, self._members.values(), self.fail)
        self._heartbeats = MergedHeartbeats(self._members, self._send_heartbeats, loop.call_soon, self.wake, wall_ms)
        # The disk may already be full, so check before accepting any request.
        self._note_free_space(opened.disk.free_bytes())

    @classmethod
    async def start(cls, settings: HostSettings, listener: HostListener, software_version: str = "") -> Host:
        """Open the data directory, recover the log, listen for peers and dial them.

        Raises SettingsRefused, DirectoryRefused, LogDamaged, LogFull, StoreFailed, StoreFull or OSError (the port is
        unavailable). Nothing is left running in that case.
        """
        opened = await asyncio.to_thread(open_node, settings)
        host: Host | None = None
        try:
            host = cls(settings, listener, opened, software_version)
            host._membership.start(host._members)
            if settings.is_linked:
                await host._links.start()
        except BaseException:
            if host is not None:
                host._halt(ShardStopped("this node did not start"))
                host._end_threads()
            await asyncio.to_thread(close, opened)
            raise
        loops = host._upkeep, host.reclaiming, host.eraser, host.scrubbing, host._disk_watch
        host._tasks = {each: asyncio.create_task(each.run()) for each in loops}
        host._committer.wake()
        host.snapshots.start()
        for shard in host.shards.values():
            if shard.health != OK:
                LOG.warning("shard %d: %s", shard.number, shard.health, extra={"shard": shard.number})
        return host

    # Called by the service

    @property
    def write_error(self) -> RaftLogError | None:
        """The error with which all shards currently reject proposals, or None."""
        return self._failure or self._full

    @property
    def rounds(self) -> int:
        """The number of group commits since startup."""
        return self._committer.count

    @property
    def flushes(self) -> int:
        """The number of store flushes since startup."""
        return self._upkeep.flushes

    @property
    def free_bytes(self) -> int:
        """Free disk space at the last check. 0 if the log or the store ran out of space."""
        return self._free_bytes

    @property
    def disk_status(self) -> DiskStatus:
        """How long the disk takes to sync."""
        return self._disk_watch.status

    @property
    def log_bytes(self) -> int:
        """Disk space used by the log's segments."""
        return self.reclaiming.log_bytes

    @property
    def state_bytes(self) -> int:
        """Disk space used by the store."""
        return self._opened.store.size_bytes

    def connected_peers(self) -> frozenset[str]:
        """Return the names of the connected peers."""
        return self._links.connected

    def machine_version_of(self, node: str) -> int:
        """Return the highest state machine version that a connected peer supports; 0 if unknown."""
        greeting = self._links.greeting(node)
        return greeting.machine_version if greeting is not None else 0

    def holds_upgrades(self, node: str) -> bool:
        """Return whether this node, or a connected peer, asks that the cluster keep its formats."""
        if node == self._settings.node:
            return self._settings.holds_upgrades
        greeting = self._links.greeting(node)
        return greeting is not None and greeting.holds_upgrades

    def reached(self, node: str) -> tuple[str, str]:
        """Return the advertised (client, peer) addresses of this node or a connected peer; "" where unknown."""
        if node == self._settings.node:
            return self._settings.reached
        greeting = self._links.greeting(node)
        return greeting.reached if greeting is not None else ("", "")

    def admits(self, node: str) -> bool:
        """Return whether a connected peer reports that it can admit joining nodes."""
        greeting = self._links.greeting(node)
        return greeting is not None and greeting.admits

    def set_admits(self, node: str, *, admits: bool) -> None:
        """Record that this node, or a connected peer, has gained or lost the ability to admit joining nodes."""
        self._links.set_admits(node, admits=admits)

    def send_to_service(self, peer: str, payload: bytes) -> bool:
        """Send a message to a peer's service. Return False, without sending, if that is not possible now."""
        return self._links.send(peer, 0, (payload,), urgent=False, kind=KIND_SERVICE)

    def add_shard(self, first_entry: bytes) -> ShardHandle:
        """Open the next shard, whose log starts with this configuration (see `added_shards`)."""
        number = len(self._handles)
        shard = self._make_shard(number, number + 1, first_entry)
        self._members[number] = shard.consensus
        self._replicas[number] = shard.replica
        self._handles[number] = shard.handle
        self.shards = dict(self._handles)
        self._membership.add_shard(number)
        self.snapshots.add_shard(shard)
        for peer in self._links.connected:
            shard.consensus.connected(peer)
        self.wake(number)
        return shard.handle

    def use_partial_replication(self) -> None:
        """From now on expect replicas of only some shards, and discard those that are removed."""
        self._membership.use_partial_replication()
        self.snapshots.use_partial_replication()

    def set_peers(self, members: Sequence[Member]) -> None:
        """Set the registered nodes and their current addresses. This may include nodes that are about to join."""
        self._membership.set_peers(members)

    def use_tls(self, accepting: ssl.SSLContext, dialling: ssl.SSLContext) -> None:
        """Use these contexts for new peer connections."""
        self._links.use_tls(accepting, dialling)

    def revoke(self, is_revoked: Callable[[bytes], bool], leaving: Collection[str]) -> None:
        """Refuse peers by their DER certificate. See `Links.revoke`."""
        self._links.revoke(is_revoked, leaving)

    def membership(self, shard: int) -> Membership:
        """Return whether this node is a voter, a learner or no member of a shard."""
        return self._members[shard].membership

    @property
    def is_removed(self) -> bool:
        """Whether this node was permanently removed from every shard and can be shut down."""
        return self._membership.is_removed

    async def transfer_leaderships(self) -> None:
        """Transfer the leadership of all shards to other nodes, within a part of `stop_ms_max`."""
        within_s = self._settings.stop_ms_max / 1000 * TRANSFER_SHARE
        await transfer_leaderships(self.shards, self.connected_peers(), within_s)

    async def stop(self) -> None:
        """Reject new proposals, finish those in flight, flush and close. Bounded by `stop_ms_max`; idempotent."""
        if self._stopping is None:
            failed = self._failure is not None
            if self._failure is None:
                self._failure = ShardStopped("this node is stopping")
            self._stopping = asyncio.create_task(self._stop(self._failure, clean=not failed))
        await asyncio.shield(self._stopping)

    # Called by the shards, group commit and the links

    def wake(self, shard: int | None = None) -> None:
        """Schedule a group commit step for `shard`, or for all shards."""
        self._committer.wake(shard)

    def proposed(self, shard: int) -> None:
        """Note that `shard` has queued proposals."""
        self._committer.proposed(shard)

    def fail(self, reason: str) -> None:
        """Stop all activity on this node immediately. The process should then exit."""
        if self._failure is not None:
            return
        self._halt(ShardStopped(f"this node stopped: {reason}"))
        LOG.error("this node is stopping: %s", reason)
        self._listener.stopped(reason)

    def directory_of(self, shard: int, node: str) -> bytes:
        """Return the data directory ID to which a shard may bind this node or a connected peer; b"" if unknown."""
        own = node == self._settings.node
        return self._opened.start.directory if own else self._membership.directory_of(shard, node)

    def send(self, shard: int, peer: str, message: Message) -> None:
        """Send a Raft message. It may be dropped; messages without entries are sent first."""
        if not self._membership.may_send_to(shard, peer):
            return
        has_entries = type(message) is AppendEntries and bool(message.entries)
        frame = encode_message(shard, message, self._members[shard].member, peer)
        self._links.send(node_of(peer), shard, frame, urgent=not has_entries)

    def merge_heartbeat(self, shard: int, peer: str, term: int, index: int) -> bool:
        """Queue an idle shard's heartbeat for a merged frame. Return False if the peer needs an ordinary heartbeat."""
        node = node_of(peer)
        may_merge = node in self._links.connected and self._membership.may_send_to(shard, peer)
        if may_merge:
            self._heartbeats.add(node, shard, term, index)
        return may_merge

    def _send_heartbeats(self, node: str, payload: bytes) -> None:
        self._links.send(node, 0, (payload,), urgent=True, kind=KIND_HEARTBEATS)

    def may_copy(self) -> bool:
        """Return whether the rate limit allows sending old entries to a new replica now."""
        return not self.snapshots.rate.wait_ms(now_ms())

    def copied(self, size_bytes: int) -> None:
        """Count the old entries that were sent to a new replica against the rate limit."""
        self.snapshots.rate.spend(size_bytes, now_ms())

    def behind(self, shard: int, peer: str) -> None:
        """Start a snapshot for a follower that is behind the start of the log."""
        self.snapshots.behind(shard, peer)

    def damaged(self, shard: int, index: int) -> None:
        """Request repair of an applied entry that the leader cannot read and a follower needs."""
        self.snapshots.unreadable(shard, index)

    def configured(self, shard: int) -> None:
        """Note that a shard's configuration may have changed."""
        self._membership.wake(shard)

    def notices(self, shard: int, effects: Sequence[Effect]) -> None:
        """Forward an applied entry's notices to the listener."""
        notify(self._listener.effects, shard, effects)

    def role(self, shard: int, is_leader: bool) -> None:
        """Log a leadership change and forward it to the listener."""
        LOG.info(
            "node %s %s shard %d",
            self._settings.node,
            "leads" if is_leader else "no longer leads",
            shard,
            extra={"shard": shard},
        )
        self._membership.wake(shard)
        notify(self._listener.leadership, shard, is_leader)
        if is_leader:
            self.leader_changed(shard)

    def leader_changed(self, shard: int) -> None:
        """Tell the listener that a shard has a new leader."""
        notify(self._listener.leader_changed, shard)

    def _bind(self, shards: Sequence[int]) -> None:
        """Bind unbound members to their data directories, in each of these shards that this node leads."""
        if self._settings.is_linked and self._failure is None:
            for number in shards:
                self.shards[number].changes.maybe_bind(partial(self.directory_of, number))

    def _members_changed(self, shards: Sequence[int]) -> None:
        self.snapshots.members_changed(*shards)
        for shard in shards:
            notify(self._listener.membership_changed, shard)

    def peer_connected(self, peer: str) -> None:
        """Tell the shards, the snapshots and the listener that a peer connected."""
        for member in self._members.values():
            member.connected(peer)
        self.snapshots.connected(peer)
        self._membership.wake()
        notify(self._listener.peer_connected, peer)
        self.wake()

    def peer_disconnected(self, peer: str) -> None:
        """Tell the shards and the listener that a peer disconnected."""
        for member in self._members.values():
            member.disconnected(peer)
        notify(self._listener.peer_disconnected, peer)
        self.wake()

    def peer_frames(self, peer: str, frames: list[Frame]) -> None:
        """Dispatch a peer's frames to the service, the snapshots or Raft."""
        for frame in frames:
            if frame.shard not in self._members and frame.shard < SHARDS_MAX:
                # This node has not learned of an added shard yet. Raft retries.
                continue
            try:
                if frame.kind == KIND_SERVICE:
                    notify(self._listener.peer_message, peer, frame.payload)
                    continue
                if frame.kind == KIND_SNAPSHOT:
                    self.snapshots.received(peer, frame)
                    continue
                if frame.kind == KIND_HEARTBEATS:
                    self._heartbeats.received(peer, frame.payload)
                    continue
                shard, message, member, to_member = decode_addressed(frame.payload)
                if member and node_of(member) != peer:
                    raise DecodeError(f"sender {member!r} is not a member on that node")
                if shard != frame.shard or shard not in self._members:
                    raise DecodeError(f"a message for shard {shard} in a frame for shard {frame.shard}")
            except DecodeError as error:
                self._links.drop(peer, f"it sent a malformed message: {error}")
                break
            try:
                self._members[shard].received(member or peer, message, to_member)
            except Exception as error:
                LOG.exception(
                    "failed to handle a message from %s for shard %d", peer, shard, extra={"shard": shard, "peer": peer}
                )
                self.fail(f"shard {shard}: {error}")
                return
            self._committer.wake(shard)

    # Internals

    def _is_rebuilding(self) -> bool:
        return any(member.health == LOST for member in self._members.values())

    def _after_commit(self) -> None:
        self.snapshots.synced()
        self._mark_syncer.schedule()
        self._upkeep.maybe_flush()

    def _log_full(self) -> None:
        self._upkeep.log_full()
        self._note_free_space(free_bytes=0)

    def _note_free_space(self, free_bytes: int) -> None:
        self._free_bytes = free_bytes
        was_full = self._full is not None
        self._full = self._space_policy.rejection(free_bytes, has_reserve=self._upkeep.has_ballast)
        replicas_wait = self.snapshots.rejects_new_replicas
        self.reclaiming.note_space(free_bytes, is_full=self._full is not None, replicas_wait=replicas_wait)
        self._report_space()
        if was_full == (self._full is not None):
            return
        if self._full is None:
            LOG.info("the disk has free space again")
        else:
            LOG.error("%s; writes are refused", self._full)
            for shard in self.shards.values():
                shard.refuse_waiting(self._full)

    def _report_space(self) -> None:
        space = self._space_status.space(
            self._loop.time(), is_refused=self._full is not None, sync_ms=self._committer.sync_ms
        )
        self.rejects_new_replicas = self.snapshots.rejects_new_replicas
        for member in self._members.values():
            member.set_space(space, rejects_new_replicas=self.rejects_new_replicas)

    def _halt(self, rejection: ShardStopped) -> None:
        self._failure = rejection
        self._committer.stop()
        self._mark_syncer.stop()
        self.snapshots.stop()
        self._membership.stop()
        self._links.abort()
        for shard in self.shards.values():
            shard.abandon(str(rejection))

    async def _stop(self, rejection: ShardStopped, *, clean: bool) -> None:
        if clean:
            bound_s = self._settings.stop_ms_max / 1000
            await self.transfer_leaderships()
            await drain(self.shards, self._committer, bound_s * DRAIN_SHARE)
            self._halt(rejection)
        await self._links.stop()
        for task in self._tasks.values():
            task.cancel()
        await asyncio.gather(*self._tasks.values(), return_exceptions=True)
        try:
            async with asyncio.timeout(self._settings.stop_ms_max * DRAIN_SHARE / 1000):
                await self._close(clean=clean)
        except TimeoutError:
            LOG.warning("closing timed out; all acknowledged writes are already on disk")
        self._end_threads()

    def _end_threads(self) -> None:
        self._upkeep_worker.stop()
        self._syncer.stop()

    async def _close(self, *, clean: bool) -> None:
        if clean:
            try:
                await self._upkeep.flush()
            except RaftLogError as error:
                LOG.warning("the final flush failed, so the next start will replay more of the log: %s", error)
        # Queue behind the workers' pending jobs: the log and the store must stay open during a sync or flush.
        await self._upkeep_worker.call(lambda: None)
        await self._syncer.call(partial(close, self._opened))


def notify[**P](listen: Callable[P, None], *args: P.args, **kwargs: P.kwargs) -> None:
    """Call a listener and log any exception, so that a faulty listener cannot affect the host."""
    try:
        listen(*args, **kwargs)
    except Exception:
        LOG.exception("a listener failed")


async def transfer_leaderships(shards: Mapping[int, ShardHandle], reachable: Collection[str], within_s: float) -> None:
    """Transfer this node's leaderships, spread over the peers, so that no shard waits for an election timeout."""
    leaderships_by_node = Counter(shard.leader for shard in shards.values() if not shard.is_leader)
    led = {number: shard for number, shard in shards.items() if shard.is_leader}
    candidates = {
        number: best_candidates(
            shard.peer_progress(), [node for node in shard.voters if node in reachable and shard.has_caught_up(node)]
        )
        for number, shard in led.items()
    }
    chosen = successors(candidates, leaderships_by_node)
    transfers = [shard.transfer(chosen.get(number, "")) for number, shard in led.items()]
    if transfers:
        await asyncio.wait(transfers, timeout=within_s)


def best_candidates(replicas: Sequence[PeerProgress], nodes: Sequence[str]) -> Sequence[str]:
    """Return the best candidates among `nodes`, preferring no apply backlog, then free space, then a fast disk."""
    candidates = [replica for replica in replicas if replica.member in nodes]
    # Tuples compare from the left, and False comes first, so the smallest tuple is the best.
    flaws = {each.member: (each.has_backlog, each.lacks_space, each.has_slow_disk) for each in candidates}
    return [node for node, flaw in flaws.items() if flaw == min(flaws.values())]


async def drain(shards: Mapping[int, ShardHandle], committer: GroupCommitter, within_s: float) -> None:
    """Wait until all proposals are answered and synced, or `within_s` has passed."""
    loop = asyncio.get_running_loop()
    end = loop.time() + within_s
    while loop.time() < end:
        busy = any(shard.waiting_bytes for shard in shards.values()) or committer.is_syncing
        if not busy or committer.is_stopped:
            return
        await asyncio.sleep(0.005)
