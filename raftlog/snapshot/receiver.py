"""Receives a snapshot: stages it beside the live state, verifies it and switches to it with one synced record.

- The switch is atomic. The old state is live until the base record is durable, and the new state from then on.
- Nothing is acknowledged that a crash could leave half done. Bodies are synced before the store refers to them, and the
  progress record is written in the same batch as the data it describes.
- A snapshot at or below the applied index is not needed. A snapshot never changes the term or vote.
- Received data is trusted only as far as it is verified: order, bounds, checksums, and finally the digest of the pairs
  read back from the store.
- An abandoned transfer is discarded, because it retains every later log segment. A node that was removed while offline
  does not know of its removal, as only the leader had told it its member ID.
- A receiver whose shard has stopped or whose log is full rejects the offer, because the sender retains segments for it.
"""

from collections import deque
from enum import Enum

from msgspec.structs import replace

from tallymq.raftlog.apply.state_format import STATE_FORMAT_MAX, STATE_FORMAT_MIN, raised_to
from tallymq.raftlog.snapshot.bodies import Assembly, InvalidSnapshot, UnsyncedBodies
from tallymq.raftlog.snapshot.messages import (
    Ack,
    Chunk,
    Ending,
    Envelope,
    Installed,
    Offer,
    Refused,
    Resume,
    SnapshotMessage,
    size_bytes,
)
from tallymq.raftlog.snapshot.repair import Repair
from tallymq.raftlog.snapshot.settings import NEVER_MS, Parts, SnapshotSettings
from tallymq.raftlog.snapshot.source import PAIRS_MAX, PAIRS_READ, Digest
from tallymq.raftlog.snapshot.stage import Stage, encode_stage, load_stage, sweep
from tallymq.raftlog.storage.keys import applied_key, encode_applied, stage_key, state_key
from tallymq.raftlog.storage.snapshot_view import SnapshotView
from tallymq.raftlog.storage.store import Pair
from tallymq.raftlog.wal.payloads import Base

STALLED_RETRY_MS = 20
WAITING_MAX = 64
"""Most messages queued for the disk or store. The sender's window allows fewer."""


class Phase(Enum):
    """The phases of receiving a snapshot."""

    IDLE = "idle"
    COLLECTING = "collecting"
    CHECKING = "checking"
    FLUSHING = "flushing"
    SWITCHING = "switching"


class Receiver:
    """The snapshot receiver of one shard. Driven by messages, ticks and syncs."""

    def __init__(self, parts: Parts, settings: SnapshotSettings, repair: Repair) -> None:
        self._parts = parts
        self._repair = repair
        self._settings = settings
        self.phase = Phase.IDLE
        self.stage = load_stage(parts.store, parts.shard, parts.replica.generation, parts.replica.applied_index)
        self.installed_count = 0
        self._swept = self._is_stalled = False
        self._from = ("", 0, 0)
        self._expected = 0
        self._stored = 0
        self._waiting: deque[Chunk | Ending] = deque()
        self._unsynced: deque[UnsyncedBodies] = deque()
        # The last group commit with a body from any transfer, including an abandoned one.
        self.bodies_group_commit = 0
        self._assembly = Assembly()
        self._ending: Ending | None = None
        self._digest = Digest()
        self._ticket = 0
        self._group_commit = 0
        self._sent_ms = 0
        self._ticked_ms = 0
        self._begun_ms = parts.now_ms()

    # Incoming messages

    def take(self, peer: str, envelope: Envelope) -> None:
        """Handle a message from the leader."""
        if isinstance(envelope.message, Offer):
            self._take_offer(peer, envelope.term, envelope.message)
        elif isinstance(envelope.message, Chunk | Ending):
            self._take_part(peer, envelope.term, envelope.message)

    def _take_offer(self, peer: str, term: int, offer: Offer) -> None:
        parts = self._parts
        if self.phase is not Phase.SWITCHING and parts.place.is_stopped:
            self._from = (peer, term, offer.attempt)
            self._reject()
            return
        if self.phase is Phase.SWITCHING or not parts.place.note_leader_contact(peer, term):
            return
        self._from = (peer, term, offer.attempt)
        if self.phase in (Phase.CHECKING, Phase.FLUSHING):
            # The current snapshot is almost installed. The result goes to the current leader.
            return
        if not STATE_FORMAT_MIN <= offer.state_format <= STATE_FORMAT_MAX:
            self._send(Refused(offer.attempt))
            return
        if offer.index <= parts.replica.applied_index:
            self._drop_stage()
            self._send(Installed(offer.attempt, parts.replica.applied_index))
            return
        if self._unsynced or parts.log.synced_group_commit < self.bodies_group_commit:
            # The disk or store is stalled or slow. Accepting would resend and rewrite the same bodies on every offer.
            if parts.log.is_full:
                self._send(Refused(offer.attempt))
            return
        if parts.is_new and not parts.intake.admit(parts.shard, offer.size_bytes, has_begun=self.stage is not None):
            self._send(Refused(offer.attempt))
            return
        if self._begin(offer) and self.stage is not None:
            # Otherwise the store is stalled, and the leader repeats the offer.
            self._send(Resume(offer.attempt, self.stage.bodies_after, self.stage.pairs_after))

    def _begin(self, offer: Offer) -> bool:
        """Resume or start staging this snapshot. Return False if the store is stalled."""
        stage, parts = self.stage, self._parts
        if (raised := raised_to(parts.store, offer.state_format)) and not parts.store.write(raised):
            return False
        if stage is None or (stage.index, stage.term) != (offer.index, offer.base_term):
            # Keep the bodies: they are immutable, and an earlier state needs all of its bodies that a later one needs.
            # They may have taken days to arrive, so they also stay for the next offer if the store stalls now.
            kept = replace(stage, pairs_after=b"") if stage is not None and stage.index <= offer.index else None
            generation = parts.replica.generation + 1
            bodies_after = max(kept.bodies_after if kept is not None else 0, parts.replica.applied_index)
            begun = Stage(offer.index, offer.base_term, generation, bodies_after, offer.stamped_ms, offer.configuration)
            self.phase, self.stage = Phase.IDLE, kept
            # Drop the previous snapshot's queued data, even if this one cannot start yet.
            self._reset()
            if not self._replace_stage(begun, kept):
                parts.intake.ended(parts.shard)
                return False
            self.stage = begun
        self._reset()
        self.phase = Phase.COLLECTING
        self._expected = 1
        return True

    def _replace_stage(self, begun: Stage, kept: Stage | None) -> bool:
        """Delete the remains of an earlier stage, except the bodies of `kept`, then write the new stage record."""
        parts, replica = self._parts, self._parts.replica
        self._swept = sweep(parts.store, parts.shard, replica.generation, replica.applied_index, kept=kept)
        return self._swept and parts.store.write([(stage_key(parts.shard), encode_stage(begun))])

    def _reset(self) -> None:
        """Drop received data that is not stored yet."""
        self._waiting.clear()
        self._unsynced.clear()
        self._ending = None
        self._digest = Digest()
        self._expected = self._stored = 0
        self._assembly = Assembly(self.stage.bodies_after if self.stage is not None else 0)

    def _take_part(self, peer: str, term: int, message: Chunk | Ending) -> None:
        if self.phase is not Phase.COLLECTING or (peer, term, message.attempt) != self._from:
            return
        if message.number != self._expected or not self._has_space():
            # A message was lost or cannot be buffered. The sender gets no ack and repeats its offer.
            return
        if not self._parts.place.note_leader_contact(peer, term):
            return
        self._expected += 1
        self._parts.intake.note_received(self._parts.shard, size_bytes(message))
        # Many messages may arrive at once. Each is processed in its own time slice.
        self._waiting.append(message)

    def _has_space(self) -> bool:
        """Return whether the disk has space and the backlog is within the limits, which also bound a hostile sender."""
        if self._parts.is_new and not self._parts.intake.may_continue():
            return False
        held = sum(size_bytes(message) for message in self._waiting) + sum(item.size_bytes for item in self._unsynced)
        return len(self._waiting) < WAITING_MAX and held <= 2 * self._settings.window_bytes

    # Processing

    def tick(self) -> None:
        """Run the next slice of work."""
        self._ticked_ms = self._parts.now_ms()
        if self.phase not in (Phase.IDLE, Phase.SWITCHING) and self._parts.place.is_stopped:
            self._reject()
        if not self._swept and self.phase is Phase.IDLE:
            parts, replica = self._parts, self._parts.replica
            self._swept = sweep(parts.store, parts.shard, replica.generation, replica.applied_index, self.stage)
        if self.phase in (Phase.IDLE, Phase.COLLECTING) and self.stage is not None and not self._may_keep():
            self._drop_stage()
        if self.phase is Phase.COLLECTING:
            self.synced()
        elif self.phase is Phase.CHECKING:
            self._check()
        elif self.phase is Phase.FLUSHING and self._parts.flushes.done(self._ticket):
            self._switch()
        if self.phase in (Phase.CHECKING, Phase.FLUSHING):
            self._send_keepalive()

    @property
    def next_deadline_ms(self) -> int:
        """The latest time at which `tick` must run."""
        has_more = self._has_synced() or self._has_next()
        if self.phase is Phase.CHECKING or (has_more and not self._is_stalled):
            return self._ticked_ms
        if not self._swept or self.phase is Phase.FLUSHING or self._waiting or has_more:
            return self.retry_ms
        return self._ticked_ms + self._settings.retry_ms if self.stage is not None else NEVER_MS

    @property
    def retry_ms(self) -> int:
        """When to retry work that is waiting for the store."""
        return self._ticked_ms + STALLED_RETRY_MS

    def _is_overtaken(self) -> bool:
        """Return whether this node has applied up to the snapshot's index without it."""
        return self.stage is not None and self.stage.index <= self._parts.replica.applied_index

    def _may_keep(self) -> bool:
        """Return whether the staged data is still useful and there is space for it."""
        last_contact_ms = max(self._parts.place.leader_contact_ms, self._begun_ms)
        if self._is_overtaken() or self._ticked_ms - last_contact_ms >= self._settings.progress_ms_max:
            # A node that hears from no leader for this long is probably not a member.
            return False
        return not self._parts.is_new or self._parts.intake.may_keep(self._parts.shard)

    @property
    def is_busy(self) -> bool:
        """Whether a snapshot is being received."""
        return self.phase is not Phase.IDLE

    def synced(self) -> None:
        """Process whatever has become durable."""
        if self.phase is Phase.SWITCHING:
            if self._parts.log.synced_group_commit >= self._group_commit:
                self._switched()
            return
        if self._has_synced():
            done = self._unsynced[0]
            applied = self._parts.replica.applied_index
            pairs: list[Pair] = [copy.pair() for copy in done.copies if copy.index > applied]
            if not self._store(pairs, bodies_after=done.bodies_after):
                return
            self._unsynced.popleft()
            self._acknowledge(done.number)
        if self.phase is Phase.COLLECTING:
            self._advance()

    def _has_synced(self) -> bool:
        return bool(self._unsynced) and self._unsynced[0].group_commit <= self._parts.log.synced_group_commit

    def _has_next(self) -> bool:
        """Return whether the next queued message can be processed. Only bodies can while earlier ones are unsynced."""
        first = self._waiting[0] if self._waiting else None
        return first is not None and (not self._unsynced or (isinstance(first, Chunk) and bool(first.bodies)))

    def _advance(self) -> None:
        """Process one queued message if the disk and store allow. A backlog from a slow sync takes many slices."""
        try:
            if self._has_next() and self._take_next(self._waiting[0]):
                self._waiting.popleft()
        except InvalidSnapshot:
            self._reject()

    def _take_next(self, message: Chunk | Ending) -> bool:
        """Process one message. Return False if it must be retried."""
        if isinstance(message, Chunk) and message.bodies:
            self._take_bodies(message)
            return True
        if self._assembly.is_open:
            raise InvalidSnapshot
        if isinstance(message, Ending):
            self._ending, self.phase = message, Phase.CHECKING
            return True
        return self._take_pairs(message)

    def _take_bodies(self, message: Chunk) -> None:
        stage = self.stage
        assert stage is not None
        if stage.pairs_after:
            raise InvalidSnapshot
        log, copies = self._parts.log, []
        for chunk in message.bodies:
            body = self._assembly.take(chunk, stage)
            if body is not None:
                copies.append(log.append_body_copy(self._parts.shard, chunk.index, chunk.term, chunk.start, body))
            elif chunk.damaged:
                self._repair.note_omitted(chunk.index)
        # All earlier bodies are synced no later than this group commit.
        self.bodies_group_commit = log.open_group_commit if copies else self.bodies_group_commit
        self._unsynced.append(
            UnsyncedBodies(self.bodies_group_commit, message.number, tuple(copies), self._assembly.last_index)
        )

    def _take_pairs(self, message: Chunk) -> bool:
        stage = self.stage
        assert stage is not None
        if message.pairs[0][0] <= stage.pairs_after:
            raise InvalidSnapshot
        shard = self._parts.shard
        pairs: list[Pair] = [(state_key(shard, stage.generation, key), value) for key, value in message.pairs]
        if not self._store(pairs, bodies_after=stage.index, pairs_after=message.pairs[-1][0]):
            return False
        self._acknowledge(message.number)
        return True

    def _store(self, pairs: list[Pair], **changes: object) -> bool:
        """Write the pairs and the updated stage record in one batch."""
        stage = self.stage
        assert stage is not None
        further = replace(stage, **changes)
        pairs.append((stage_key(self._parts.shard), encode_stage(further)))
        self._is_stalled = not self._parts.store.write(pairs)
        if not self._is_stalled:
            self.stage = further
        return not self._is_stalled

    # Verification and installation

    def _check(self) -> None:
        """Read back a slice of the staged pairs. At the end, their digest must match the sender's."""
        stage, ending = self.stage, self._ending
        assert stage is not None
        assert ending is not None
        view = SnapshotView(self._parts.store, self._parts.shard, stage.generation)
        for _ in range(PAIRS_MAX // PAIRS_READ):
            found = view.after(self._digest.last_key, PAIRS_READ)
            for key, value in found:
                self._digest.add(key, value)
            if len(found) < PAIRS_READ:
                break
        else:
            return
        if (self._digest.pairs, self._digest.value()) != (ending.pairs, ending.digest):
            self._reject()
            return
        applied = (applied_key(self._parts.shard, stage.generation), encode_applied(stage.index, stage.stamped_ms))
        if self._parts.store.write([applied]):
            self._ticket = self._parts.flushes.request()
            self.phase = Phase.FLUSHING

    def _switch(self) -> None:
        """Append the base record that installs the staged state, which is now fully durable."""
        parts, stage = self._parts, self.stage
        assert stage is not None
        if self._is_overtaken():
            self._drop_stage()
            self._send(Installed(self._from[2], parts.replica.applied_index))
            return
        if not parts.replica.flush_writes() or not parts.place.may_restore(stage.index):
            return
        self._group_commit = parts.log.open_group_commit
        parts.log.append_base(parts.shard, Base(stage.index, stage.term, stage.generation, stage.configuration))
        self.phase = Phase.SWITCHING

    def _switched(self) -> None:
        """Make the new state live, now that the base record is durable."""
        parts, stage = self._parts, self.stage
        assert stage is not None
        parts.replica.switch(stage.generation)
        self.discard_stage()
        self.installed_count += 1
        parts.place.restored(stage.index)
        parts.installed()
        self._send(Installed(self._from[2], stage.index))

    def _reject(self) -> None:
        """Reject the snapshot and discard all of it, including what was stored earlier."""
        self._drop_stage()
        self._send(Refused(self._from[2]))

    def _drop_stage(self) -> None:
        if self.stage is not None or self.phase is not Phase.IDLE:
            self.discard_stage()

    def discard_stage(self) -> None:
        """Discard the stage, and schedule the deletion of everything outside the live state."""
        self.phase, self.stage, self._swept = Phase.IDLE, None, False
        self._parts.intake.ended(self._parts.shard)
        self._reset()

    # Outgoing messages

    def _acknowledge(self, number: int) -> None:
        self._stored = number
        self._send(Ack(self._from[2], number))

    def _send_keepalive(self) -> None:
        """Repeat the last ack, so that the sender knows the receiver is still working."""
        if self._parts.now_ms() - self._sent_ms >= self._settings.retry_ms // 2:
            self._send(Ack(self._from[2], self._stored))

    def _send(self, message: SnapshotMessage) -> None:
        peer, term, _ = self._from
        self._sent_ms = self._parts.now_ms()
        envelope = Envelope(self._parts.shard, self._parts.member(), peer, term, message)
        self._parts.send(peer, envelope, True)
