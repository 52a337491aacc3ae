"""One node of a Raft scenario: the real log, replica, snapshots and Raft, over an in-memory disk and store.

Every promise to a peer is compared with what a power failure at that moment would leave. A promise beyond that, or an
entry applied without a durable quorum, fails the scenario.
"""

import random
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING

from tallymq.raftlog.apply.replica import Replica
from tallymq.raftlog.membership import ChangeRejection
from tallymq.raftlog.raft.consensus import Consensus
from tallymq.raftlog.raft.journal import Journal
from tallymq.raftlog.raft.messages import AppendReply, Message, Payload, RequestVote, VoteReply
from tallymq.raftlog.raft.state import CANDIDATE, LEADER
from tallymq.raftlog.snapshot.admission import ReplicaAdmission
from tallymq.raftlog.snapshot.messages import Envelope
from tallymq.raftlog.snapshot.shard_snapshots import Parts, Rate, Slots, Snapshots, SnapshotSettings
from tallymq.raftlog.storage.keys import checkpoint_key
from tallymq.raftlog.storage.locations import decode_location
from tallymq.raftlog.transport.codec import encode_entry
from tallymq.raftlog.wal.checkpoint import BEGINNING, decode_checkpoint
from tallymq.raftlog.wal.log import LogSettings, NodeLog
from tallymq.raftlog.wal.reader import LogReader
from tallymq.raftlog.wal.records import HEADER_BYTES, Kind
from tallymq.raftlog.wal.segments import Segments, segment_name
from tallymq.txn.model.commands import PutGroup
from tests.scenarios.raft_printer import NodeState, entry_text, members_text
from tests.support.memory_disk import MemoryDisk
from tests.support.power_cut_store import PowerCutStore

if TYPE_CHECKING:
    from tests.scenarios.raft_world import World

SHARD = 0
SNAPSHOTS = SnapshotSettings(bytes_per_s=1 << 40, retry_ms=200, patience_ms=2_000)
TICKS_MAX = 64


class Violation(BaseException):
    """A Raft invariant was violated. Not an Exception, because a shard would catch that, stop, and hide it."""


class Unlucky(random.Random):
    """A power failure that loses every unsynced write."""

    def randint(self, low: int, high: int) -> int:
        return low

    def randrange(self, *arguments: int) -> int:
        return 0


class Timer(random.Random):
    """A fixed election timeout, different for each node."""

    def __init__(self, extra_ms: int) -> None:
        super().__init__()
        self._extra_ms = extra_ms

    def randint(self, low: int, high: int) -> int:
        return min(low + self._extra_ms, high)


class Node:
    """A machine. Its disk and store survive a crash and its process does not."""

    def __init__(self, world: World, name: str, number: int) -> None:
        self.world = world
        self.name = name
        self.number = number
        self.alive = False
        self._salts = 0
        self.wipe()

    def wipe(self) -> None:
        """Replace the disk with an empty one."""
        self.disk, self.store = MemoryDisk(), PowerCutStore()
        self.durable: NodeLog | None = None

    # The process

    def start(self) -> None:
        """Start a process from the disk's contents."""
        self.alive, self.durable = True, None
        self.written: int | None = None
        self.ticked_ms = -1
        self.log = self._open(self.disk, self.store)
        self.replica = Replica(SHARD, self.store, self.log, generation=self.log.shard_state(SHARD).generation)
        self.consensus = Consensus(
            shard=SHARD,
            node=self.name,
            members=self.world.founding if self.name in self.world.founding else [],
            journal=Journal(self.log, SHARD),
            apply=self._apply,
            send=self._send,
            now_ms=lambda: self.world.now_ms,
            random=Timer(100 * self.number),
            settings=self.world.settings,
            applied_index=self.replica.applied_index,
            on_role=lambda leads: self.world.note_role(self, leads),
            on_behind=lambda peer: self.snapshots.behind(peer),
            on_damaged=lambda index: self.snapshots.unreadable(index),
            configurations=self.replica.configurations(),
        )
        for peer in self.world.nodes:
            if peer != self.name and (self.name, peer) not in self.world.closed:
                self.consensus.connected(peer)
        self._begin_snapshots()

    def _open(self, disk: MemoryDisk, store: PowerCutStore) -> NodeLog:
        settings = LogSettings(
            draw_salt=self._salt, segment_bytes=32 << 10, open_files_max=2, may_lose=lambda shard: True
        )
        return NodeLog.open(disk, store, settings)

    def decay(self, index: int) -> None:
        """Flip a bit of a log entry that the store has not flushed."""
        value, segments = self.store.get(checkpoint_key()), Segments(self.disk, 2)
        reader = LogReader(segments, BEGINNING if value is None else decode_checkpoint(value))
        found = [item for item in reader.records() if (item.record.kind, item.record.index) == (Kind.ENTRY, index)]
        assert found, f"{self.name} has no entry {index} that its next start would read"
        number, record = found[-1].segment, found[-1].record
        content = self.disk.files[segment_name(number, segments.salt(number))]
        content.data[record.end - 1] ^= 1
        content.synced = bytearray(content.data)

    def _salt(self) -> int:
        self._salts += 1
        return self._salts << 8 | self.number

    def _begin_snapshots(self) -> None:
        self.snapshots = Snapshots(
            Parts(
                shard=SHARD,
                member=lambda: self.consensus.member,
                store=self.store,
                log=self.log,
                replica=self.replica,
                place=self.consensus,
                flushes=self,
                configuration=lambda index: self.consensus.configuration_at(index),
                send=self._send_snapshot,
                now_ms=lambda: self.world.now_ms,
                installed=lambda: self.world.note(f"installs the state at {self.replica.applied_index}"),
                peers=lambda: sorted(self.consensus.configuration.names - {self.consensus.member}),
                intake=ReplicaAdmission(lambda: None, lambda: 1 << 40, 0, lambda: 0),
            ),
            SNAPSHOTS,
            Rate(SNAPSHOTS.bytes_per_s, self.world.now_ms),
            Slots(1),
        )

    def end(self, *, with_power: bool) -> None:
        """Lose everything in memory, including the store's. A power failure also loses unsynced writes."""
        self.alive = False
        if with_power:
            self.disk = self.disk.power_cut(Unlucky())
        self.store = self.store.at_batch(0)

    # The host's duties

    def look(self) -> None:
        """Run the pending snapshot work."""
        for _ in range(TICKS_MAX):
            if self.snapshots.next_deadline_ms > self.world.now_ms:
                return
            self.snapshots.tick()
        raise Violation(f"snapshots of {self.name} are never done")

    def tick(self) -> None:
        """Run the timers that are due."""
        self.ticked_ms = self.world.now_ms
        self.consensus.tick()

    def due_ms(self) -> int:
        """The time of the next tick, which is never the time of the last one."""
        return max(min(self.consensus.next_deadline_ms, self.snapshots.next_deadline_ms), self.ticked_ms + 1)

    def write(self) -> bool:
        """Write the open group commit. Return False if nothing was appended."""
        self.written = self.log.write_group_commit()
        return self.written is not None

    def sync(self) -> None:
        """Make the written group commit durable."""
        written, self.written = self.written, None
        assert written is not None
        self.log.sync()
        self.durable = None
        self.log.note_synced(written)
        self.snapshots.synced()
        self.consensus.synced()
        self.consensus.advance()

    def request(self) -> int:
        """Flush the store at once, as snapshots require of a host."""
        self.replica.flush_writes()
        self.log.applied(SHARD, self.replica.applied_index)
        self.store.write(self.log.checkpoint_pairs({SHARD: self.replica.applied_index}))
        self.store.flush()
        self.log.flushes.completed()
        return 0

    def done(self, ticket: int) -> bool:
        """Flushes complete at once."""
        return True

    def compact(self, index: int) -> None:
        """Compact the log up to `index`."""
        self.request()
        term = self.log.term_at(SHARD, index)
        assert term is not None, f"{self.name} has no entry {index}"
        self.log.drop_prefix(SHARD, index, term, self.consensus.configuration_at(index))
        self.consensus.rebase()

    def damage(self, index: int) -> None:
        """Flip a bit of an applied entry on the disk."""
        location = decode_location(self.log.location_pair(SHARD, index)[1])
        content = self.disk.files[segment_name(location.segment, self.log.segments.salt(location.segment))]
        for data in (content.data, content.synced):
            data[location.offset + HEADER_BYTES + location.prefix_bytes] ^= 4

    def propose(self, name: str, *, may_wait: bool = False) -> None:
        """Propose a real command with this name."""
        payload = b"".join(encode_entry(self.world.now_ms, [(PutGroup(name, 3, 30_000, 1_000, 8_000), ())]))
        label = name if len(name) < 20 else f"{name[0]}*{len(name)}"
        self.consensus.propose((payload,), partial(self.world.note_outcome, label), may_wait=may_wait)

    # Outgoing messages

    def _send(self, peer: str, message: Message) -> None:
        self._hold_to(peer, message)
        self.world.send(self.consensus.member or self.name, peer, message)

    def _send_snapshot(self, peer: str, envelope: Envelope, urgent: bool) -> bool:
        self.world.send(self.consensus.member or self.name, peer, envelope)
        return True

    def _apply(self, index: int, term: int, payload: Payload) -> object:
        self.world.note_applied(self, index, term, bytes(payload))
        return self.replica.apply(index, term, payload)

    def after_power_cut(self) -> NodeLog:
        """Return the log that a power failure would leave now."""
        if self.durable is None:
            self.durable = self._open(self.disk.power_cut(Unlucky()), self.store.at_batch(0))
        return self.durable

    def has_durably(self, index: int, term: int) -> bool:
        """Return whether an entry would be in the log, or below its base, after a power failure."""
        found = self.after_power_cut()
        return index <= found.shard_state(SHARD).base_index or found.term_at(SHARD, index) == term

    def _hold_to(self, peer: str, message: Message) -> None:
        if isinstance(message, RequestVote | VoteReply) and message.pre_vote:
            return
        kept = self.after_power_cut().shard_state(SHARD)
        if message.term > kept.term:
            raise Violation(f"{self.name} speaks in term {message.term}, its disk knows {kept.term}")
        if isinstance(message, VoteReply) and message.granted and (kept.term, kept.voted_for) != (message.term, peer):
            raise Violation(f"{self.name} votes for {peer}, its disk says {kept.voted_for!r} in {kept.term}")
        if isinstance(message, AppendReply) and message.synced_index:
            index = message.synced_index
            if not self.has_durably(index, self.log.term_at(SHARD, index) or 0):
                raise Violation(f"{self.name} says {index} is synced, its disk ends at {kept.last_index}")

    # Output

    def picture(self) -> NodeState:
        """Return the node's current state."""
        consensus, shard, state = self.consensus, self.consensus._raft, self.log.shard_state(SHARD)
        terms = [self.log.term_at(SHARD, index) or 0 for index in range(state.base_index + 1, state.last_index + 1)]
        unsynced = "" if shard.journal.hard_state_synced() else " unsynced"
        return NodeState(
            role=self._role(),
            hard_state=f"term {shard.term} vote {shard.voted_for or '-'}{unsynced}",
            base=f"{state.base_index}@{state.base_term}",
            base_index=state.base_index,
            terms=tuple(terms),
            synced=f"synced {shard.journal.synced_index()}",
            commit=f"commit {consensus.commit_index}",
            applied=f"applied {consensus.applied_index}",
            members=members_text(consensus.configuration),
            health="" if consensus.health == "ok" else f"STOPPED: {consensus.health}",
        )

    def _role(self) -> str:
        shard = self.consensus._raft
        if shard.role == LEADER:
            return "leads" if self.consensus.is_ready else "leads (not ready)"
        if shard.role == CANDIDATE:
            return "campaigns"
        if self.consensus.is_removed:
            return "is removed"
        if shard.tracker.pre_votes:
            return "pre-votes"
        return f"follows {shard.leader}" if shard.leader else "follows nobody"

    def entries(self) -> list[str]:
        """The log, entry by entry."""
        state = self.log.shard_state(SHARD)
        return [
            entry_text(index, self.log.term_at(SHARD, index) or 0, self.log.read_entry(SHARD, index))
            for index in range(state.base_index + 1, state.last_index + 1)
        ]

    def progress(self) -> list[str]:
        """On the leader: describe each follower's progress."""
        found = []
        for peer, item in sorted(self.consensus._raft.tracker.progress.items()):
            way = "waits for a snapshot" if item.awaits_snapshot else "probing" if item.probing else "streaming"
            flight = f", {len(item._in_flight)} in flight" if item._in_flight else ""
            way += f", entry {item.unreadable_index} cannot be read" if item.unreadable_index else ""
            known = f"next {item.next_index} match {item.match_index} synced {item.synced_index}"
            found.append(f"{peer} {way}: {known}{flight}")
        return found

    def asked(self, what: str) -> Callable[[ChangeRejection | None], None]:
        """Return a callback that prints the outcome of a leadership transfer."""
        return lambda refusal: self.world.note(f"{what}: {'done' if refusal is None else refusal.value}")
