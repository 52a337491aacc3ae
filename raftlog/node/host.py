"""The host of a node: opens what is on the disk, starts every shard, and ties loop, threads, peers and log together.

Rule 1: one loop owns everything; threads only sync the log and flush the store, and speak through the loop.
Rule 2: a node whose disk failed answers nobody from that moment on: links closed, callers told "unknown".
Rule 3: what is wrong with one shard stays with that shard.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Mapping, Sequence
from functools import partial

from tallymq.raftlog.errors import DiskFull, RaftLogError, ShardStopped
from tallymq.raftlog.maintenance.disk_space import Room, Settling
from tallymq.raftlog.membership import Membership, node_of
from tallymq.raftlog.node.group_commit import Rounds
from tallymq.raftlog.node.listener import HostListener, pass_on
from tallymq.raftlog.node.members import HostMembers
from tallymq.raftlog.node.opening import Opened, close, identity_of, open_node
from tallymq.raftlog.node.reclaimer import HostReclaiming
from tallymq.raftlog.node.scrubber import HostScrubbing
from tallymq.raftlog.node.shard import OK, ShardHandle
from tallymq.raftlog.node.shard_builder import make_shards, now_ms
from tallymq.raftlog.node.snapshots import HostSnapshots
from tallymq.raftlog.node.stopping import drain, hand_over
from tallymq.raftlog.node.upkeep import Upkeep
from tallymq.raftlog.node.worker import Worker
from tallymq.raftlog.raft.messages import AppendEntries, Message
from tallymq.raftlog.settings import HostSettings, Member
from tallymq.raftlog.transport.codec import DecodeError, decode_addressed, encode_message
from tallymq.raftlog.transport.framing import KIND_SERVICE, KIND_SNAPSHOT, Frame
from tallymq.raftlog.transport.links import Links
from tallymq.txn.model.types import Effect

__all__ = ["Host", "HostListener", "HostSettings", "ShardHandle"]

LOG = logging.getLogger(__name__)

TRANSFER_SHARE = 0.2
"""Of the time a clean stop may take, for handing leaderships over."""
DRAIN_SHARE = 0.5
"""Of the time a clean stop may take, for rounds under way; the rest is for the last flush."""


class Host:
    """A running node. Make it with `start`."""

    def __init__(self, settings: HostSettings, listener: HostListener, opened: Opened, software_version: str) -> None:
        """Use `start`."""
        self._loop = loop = asyncio.get_running_loop()
        self._settings = settings
        self._listener = listener
        self._opened = opened
        self._failure: ShardStopped | None = None
        self._full: DiskFull | None = None
        self._room, self._settling = Room(settings), Settling(settings.election_ms_max, settings.heartbeat_ms)
        self._free_bytes = 0
        self.refuses_copies = False
        self._stopping: asyncio.Task[None] | None = None
        self._upkeep_task: asyncio.Task[None] | None = None
        self._reclaim_task: asyncio.Task[None] | None = None
        self._scrub_task: asyncio.Task[None] | None = None
        self._syncer = Worker("tallymq-sync", loop)
        self._keeper = Worker("tallymq-upkeep", loop)
        self._links = Links(settings, identity_of(settings, software_version, opened.start), self)
        self._membership = HostMembers(settings, self._links, self._members_changed, self.fail, self._bind)
        made = make_shards(settings, opened, self, self._membership.founding.may_found)
        self._members = {shard.handle.number: shard.consensus for shard in made}
        self.shards: Mapping[int, ShardHandle] = {shard.handle.number: shard.handle for shard in made}
        self._upkeep = Upkeep(
            settings,
            opened.ballast,
            opened.store,
            opened.log,
            {shard.handle.number: shard.replica for shard in made},
            self._keeper,
            self._space,
            self.fail,
        )
        self.reclaiming = HostReclaiming(
            settings,
            opened.log,
            opened.store,
            {shard.handle.number: shard.replica for shard in made},
            self._members,
            self._upkeep,
            self.wake,
            self.fail,
        )
        self.snapshots = HostSnapshots(settings, opened, made, self._links, self._upkeep, self)
        self.reclaiming.serve(self.snapshots.floor, self.snapshots.unreadable)
        self.scrubbing = HostScrubbing(settings, opened, made, self._keeper, self.snapshots, self.fail)
        self._rounds = Rounds(
            opened.log,
            self._syncer,
            self._members,
            self.shards,
            now_ms=now_ms,
            tick_grid_ms=settings.heartbeat_ms // 5,
            seal_idle_ms=settings.seal_idle_ms,
            slow_ms=settings.election_ms_max,
            flush=self._links.flush,
            after_round=self._after_round,
            on_full=self._log_full,
            on_slow=self._tell_space,
            on_failed=self.fail,
        )
        # Before anybody can ask for anything: it may have started on a full disk.
        self._space(opened.disk.free_bytes())

    @classmethod
    async def start(cls, settings: HostSettings, listener: HostListener, software_version: str = "") -> Host:
        """Open the data directory, recover, listen, dial.

        Raises SettingsRefused, DirectoryRefused, LogDamaged, LogFull, StoreFailed, StoreFull, OSError (the port):
        nothing runs then.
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
                host._shut(ShardStopped("this node did not start"))
                host._end_threads()
            await asyncio.to_thread(close, opened)
            raise
        host._upkeep_task = asyncio.create_task(host._upkeep.run())
        host._reclaim_task = asyncio.create_task(host.reclaiming.run())
        host._scrub_task = asyncio.create_task(host.scrubbing.run())
        host._rounds.wake()
        host.snapshots.start()
        for shard in host.shards.values():
            if shard.health != OK:
                LOG.warning("shard %d: %s", shard.number, shard.health)
        return host

    # What service asks

    @property
    def refusal(self) -> RaftLogError | None:
        """Why no proposal is accepted now, on whatever shard; None if they are."""
        return self._failure or self._full

    @property
    def rounds(self) -> int:
        """How many rounds were synced since the start."""
        return self._rounds.count

    @property
    def flushes(self) -> int:
        """How many times the store was flushed since the start."""
        return self._upkeep.flushes

    @property
    def free_bytes(self) -> int:
        """Free space on the disk of the data directory, as last looked at; 0: not yet, or the store found none."""
        return self._free_bytes

    @property
    def log_bytes(self) -> int:
        """Room that the files of the log take on the disk."""
        return self.reclaiming.log_bytes

    def connected_peers(self) -> frozenset[str]:
        """Names of the members that can be reached now."""
        return self._links.connected

    def rules_version_of(self, node: str) -> int:
        """Return the greatest version of the rules that a connected node knows, as it told; 0: it told none."""
        greeting = self._links.greeting(node)
        return greeting.rules_version if greeting is not None else 0

    def reached(self, node: str) -> tuple[str, str]:
        """Return where clients and peers reach this node or a connected one, by its own word; "" where it has none."""
        if node == self._settings.node:
            return self._settings.reached
        greeting = self._links.greeting(node)
        return greeting.reached if greeting is not None else ("", "")

    def admits(self, node: str) -> bool:
        """Return whether a connected node says that it can let a machine in."""
        greeting = self._links.greeting(node)
        return greeting is not None and greeting.admits

    def tell(self, peer: str, payload: bytes) -> bool:
        """Tell the service of another node something; False, and nothing happens, if it cannot hear that now."""
        return self._takes_service(peer) and self._links.send(peer, 0, (payload,), urgent=False, kind=KIND_SERVICE)

    def services(self) -> frozenset[str]:
        """Names of the nodes whose services can be told something now."""
        return frozenset(filter(self._takes_service, self._links.connected))

    def _takes_service(self, peer: str) -> bool:
        greeting = self._links.greeting(peer)
        return greeting is not None and greeting.takes_service

    def set_peers(self, members: Sequence[Member]) -> None:
        """Talk also with these nodes, of which some may be about to join; here is where each node is reached by now."""
        self._membership.set_peers(members)

    def membership(self, shard: int) -> Membership:
        """Return what this node is in a shard."""
        return self._members[shard].membership

    @property
    def is_removed(self) -> bool:
        """Whether this node was a member and is one of no shard any more: it may be stopped, and has no way back."""
        return self._membership.is_removed

    async def stop(self) -> None:
        """Take no more proposals, finish those under way, flush, close; bounded by `stop_ms_max`. Idempotent."""
        if self._stopping is None:
            failed = self._failure is not None
            if self._failure is None:
                self._failure = ShardStopped("this node is stopping")
            self._stopping = asyncio.create_task(self._stop(self._failure, clean=not failed))
        await asyncio.shield(self._stopping)

    # What shards, rounds and links ask

    def wake(self, shard: int | None = None) -> None:
        """There may be something for the next round, of this shard or of any."""
        self._rounds.wake(shard)

    def proposed(self, shard: int) -> None:
        """Somebody waits for a round to take what is proposed to a shard."""
        self._rounds.proposed(shard)

    def fail(self, reason: str) -> None:
        """End this node's part in everything, at once; the process should exit."""
        if self._failure is not None:
            return
        self._shut(ShardStopped(f"this node stopped: {reason}"))
        LOG.error("this node stops: %s", reason)
        self._listener.stopped(reason)

    def directory_of(self, shard: int, node: str) -> bytes:
        """Return by which data directory a shard may know this node or a connected one, b"" where none is known."""
        own = node == self._settings.node
        return self._opened.start.directory if own else self._membership.directory_of(shard, node)

    def send(self, shard: int, peer: str, message: Message) -> None:
        """Give a message of one shard to the links; entries may be dropped, what is small and urgent goes first."""
        if not self._membership.may_hear(shard, peer):
            return
        carries_entries = type(message) is AppendEntries and bool(message.entries)
        frame = encode_message(shard, message, self._members[shard].member, peer)
        self._links.send(node_of(peer), shard, frame, urgent=not carries_entries)

    def behind(self, shard: int, peer: str) -> None:
        """A follower of this leader needs a snapshot."""
        self.snapshots.behind(shard, peer)

    def damaged(self, shard: int, index: int) -> None:
        """A leader cannot read an applied entry that a follower lacks."""
        self.snapshots.unreadable(shard, index)

    def configured(self, shard: int) -> None:
        """The members of a shard may have changed."""
        self._membership.wake(shard)

    def notices(self, shard: int, effects: Sequence[Effect]) -> None:
        """Pass on what an applied entry brought about."""
        pass_on(self._listener.effects, shard, effects)

    def role(self, shard: int, is_leader: bool) -> None:
        """Pass on who leads."""
        LOG.info("node %s %s shard %d", self._settings.node, "leads" if is_leader else "no longer leads", shard)
        self._membership.wake(shard)
        pass_on(self._listener.leadership, shard, is_leader)

    def _bind(self, shards: Sequence[int]) -> None:
        """On what this node leads of these: enter whose data directory is not known yet."""
        if self._settings.is_linked and self._failure is None:
            for number in shards:
                self.shards[number].changes.maybe_bind(partial(self.directory_of, number))

    def _members_changed(self, shards: Sequence[int]) -> None:
        self.snapshots.members_changed(*shards)
        for shard in shards:
            pass_on(self._listener.membership_changed, shard)

    def peer_connected(self, peer: str) -> None:
        """A peer can be reached."""
        for member in self._members.values():
            member.connected(peer)
        self.snapshots.connected(peer)
        self._membership.wake()
        if self._takes_service(peer):
            pass_on(self._listener.peer_connected, peer)
        self.wake()

    def peer_disconnected(self, peer: str) -> None:
        """A peer cannot be reached."""
        for member in self._members.values():
            member.disconnected(peer)
        pass_on(self._listener.peer_disconnected, peer)
        self.wake()

    def peer_frames(self, peer: str, frames: list[Frame]) -> None:
        """Messages came: each to its shard."""
        for frame in frames:
            try:
                if frame.kind == KIND_SERVICE:
                    pass_on(self._listener.peer_told, peer, frame.payload)
                    continue
                if frame.kind == KIND_SNAPSHOT:
                    self.snapshots.received(peer, frame)
                    continue
                shard, message, member, to_member = decode_addressed(frame.payload)
                if member and node_of(member) != peer:
                    raise DecodeError(f"a message of {member!r}, which does not live there")
                if shard != frame.shard or shard not in self._members:
                    raise DecodeError(f"a message for shard {shard} in a frame for shard {frame.shard}")
            except DecodeError as error:
                self._links.drop(peer, f"it sent what is no message: {error}")
                break
            try:
                self._members[shard].received(member or peer, message, to_member)
            except Exception as error:
                LOG.exception("a message of %s for shard %d could not be taken", peer, shard)
                self.fail(f"shard {shard}: {error}")
                return
            self._rounds.wake(shard)

    # Inside

    def _after_round(self) -> None:
        self.snapshots.synced()
        self._upkeep.maybe_poke()

    def _log_full(self) -> None:
        self._upkeep.log_full()
        self._space(0)

    def _space(self, free_bytes: int) -> None:
        self._free_bytes = free_bytes
        before, self._full = self._full, self._room.refusal(free_bytes, has_reserve=self._upkeep.has_ballast)
        copies_wait = self.snapshots.refuses_copies
        self.reclaiming.note_space(free_bytes, is_full=self._full is not None, copies_wait=copies_wait)
        self._tell_space()
        if (before is None) == (self._full is None):
            return
        LOG.warning("%s", f"{self._full}; writes are refused" if self._full else "the disk has room again")
        if self._full is not None:
            for shard in self.shards.values():
                shard.refuse_waiting(self._full)

    def _tell_space(self) -> None:
        space = self._settling.space(self._loop.time(), is_refused=self._full is not None, sync_ms=self._rounds.sync_ms)
        self.refuses_copies = self.snapshots.refuses_copies
        for member in self._members.values():
            member.set_space(space, refuses_copies=self.refuses_copies)

    def _shut(self, refusal: ShardStopped) -> None:
        self._failure = refusal
        self._rounds.stop()
        self.snapshots.stop()
        self._membership.stop()
        self._links.abort()
        for shard in self.shards.values():
            shard.abandon(str(refusal))

    async def _stop(self, refusal: ShardStopped, *, clean: bool) -> None:
        if clean:
            bound_s = self._settings.stop_ms_max / 1000
            await hand_over(self.shards, self.connected_peers(), bound_s * TRANSFER_SHARE)
            await drain(self.shards, self._rounds, bound_s * DRAIN_SHARE)
            self._shut(refusal)
        await self._links.stop()
        tasks = [task for task in (self._upkeep_task, self._reclaim_task, self._scrub_task) if task is not None]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        try:
            async with asyncio.timeout(self._settings.stop_ms_max * DRAIN_SHARE / 1000):
                await self._close(clean=clean)
        except TimeoutError:
            LOG.error("closing took too long; what was acknowledged is on the disk all the same")
        self._end_threads()

    def _end_threads(self) -> None:
        self._keeper.stop()
        self._syncer.stop()

    async def _close(self, *, clean: bool) -> None:
        if clean:
            try:
                await self._upkeep.flush()
            except RaftLogError as error:
                LOG.warning("the last flush failed, the next start reads more of the log: %s", error)
        # After what the threads may still be at: neither files nor store must go away under a sync or a flush.
        await self._keeper.call(lambda: None)
        await self._syncer.call(partial(close, self._opened))
