"""Sends a shard's snapshots from the leader to followers that need entries the log no longer has.

- The event loop is never blocked for long. One call reads and sends one message, a few milliseconds of work.
- Unacknowledged data is limited by a window, and throughput by the node's rate limit. One follower is served at a time.
- A broken link loses only what was in flight: the leader repeats the offer and the follower reports what it has. A
  follower that owes a reply and stays silent, or replies without progress, times out, so nothing is retained forever.
  No reply is owed while nothing is in flight, because skipping dead data can take the leader minutes.
- Bodies may take days to send, but pairs do not. The store view, and the log after it, are therefore held for a minute.
  If the bodies take longer, a new view is taken once they are sent. The follower keeps them and lacks only a few.
- A view with a long run of tombstones would block the loop. It is dropped, and the tombstones are swept before the next
  view (`tombstones`).
- A transfer cannot restart forever unless the shard is written twice as fast as it is sent. Each dropped view doubles
  the next one's time limit or tombstone limit. The log is also retained for followers that receive entries, until the
  disk fills up, because after a snapshot a follower lacks what was logged during the transfer.
"""

import logging
from collections import deque
from dataclasses import dataclass, field

from tallymq.raftlog.apply.state_format import format_of
from tallymq.raftlog.errors import TooManyTombstones
from tallymq.raftlog.membership import node_of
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
from tallymq.raftlog.snapshot.settings import NEVER_MS, Parts, Rate, Slots, SnapshotSettings
from tallymq.raftlog.snapshot.source import PAIRS_MAX, PAIRS_MS_MAX, Source
from tallymq.raftlog.snapshot.tombstones import KEYS_READ, TOMBSTONES_MAX, TombstoneSweep

LOG = logging.getLogger(__name__)

NOT_SENT_RETRY_MS = 20
PEERS_MAX = 16
IN_FLIGHT_MAX = 32
"""Most messages in flight, however small. This is half of what a follower queues for its disk."""
CHECKED_PER_MS = 10
"""The lowest rate at which a follower is assumed to verify pairs at the end."""


@dataclass(slots=True)
class _Sending:
    """A snapshot transfer to one follower."""

    peer: str
    source: Source
    base_term: int
    attempt: int
    last_contact_ms: int
    moved_ms: int
    # When the follower began to owe a reply, unless it has replied since.
    asked_ms: int = 0
    streaming: bool = False
    ended: bool = False
    number: int = 0
    unsent: Chunk | Ending | None = None
    position: tuple[int, bytes] = (0, b"")
    in_flight: deque[tuple[int, int]] = field(default_factory=deque)
    in_flight_bytes: int = 0


class Sender:
    """The snapshot sender of one shard. Driven by messages and ticks."""

    def __init__(self, parts: Parts, settings: SnapshotSettings, rate: Rate, slots: Slots, repair: Repair) -> None:
        self._parts = parts
        self._repair = repair
        self._settings = settings
        self._rate = rate
        self._slots = slots
        self._behind: deque[str] = deque()
        self._sending: _Sending | None = None
        self._term = self._led_ms = 0
        self._attempts = 0
        self._ticked_ms = 0
        self._view_ms_max, self._tombstones_max = settings.view_ms_max, TOMBSTONES_MAX
        self._sweep: TombstoneSweep | None = None
        self._ticket = 0
        self.sent_bytes = 0
        self.damaged_bodies = 0

    # Events

    def behind(self, peer: str) -> None:
        """Queue a follower that needs compacted entries. Called by Raft on the leader."""
        has_space = len(self._behind) < PEERS_MAX
        # Check leadership first. That cancels a transfer from an earlier term, which is useless to the follower.
        if self._is_leading() and peer not in self._behind and not self._is_sending_to(peer) and has_space:
            self._behind.append(peer)

    def take(self, peer: str, envelope: Envelope) -> None:
        """Handle a follower's reply to the snapshot being sent."""
        sending, message = self._sending, envelope.message
        if sending is None or sending.peer != peer or envelope.term != self._parts.place.term:
            return
        if getattr(message, "attempt", 0) != sending.attempt or not self._is_leading():
            return
        sending.last_contact_ms = self._parts.now_ms()
        if isinstance(message, Resume):
            self._stream(sending, message)
        elif isinstance(message, Ack):
            if _answered(sending, message.number):
                sending.moved_ms = sending.last_contact_ms
        elif isinstance(message, Installed):
            self._end(message.index)
        elif isinstance(message, Refused):
            self._end(0)

    def connected(self, node: str) -> None:
        """Repeat the offer at once after a reconnect to `node`, because messages in flight may be lost."""
        # A former leader must not send, or it would speak for another leader's term.
        sending = self._sending if self._is_leading() else None
        # A snapshot whose size is still being estimated is offered when that is done.
        if sending is not None and sending.source.is_measured and node_of(sending.peer) == node:
            self._offer(sending)

    def retain_after(self, *, is_short: bool = False) -> int:
        """Return the index after which the leader must retain its log for lagging followers, or 0 if there are none.

        If `is_short`, the disk is filling up and only a follower that is receiving a snapshot counts.
        """
        parts, sending = self._parts, self._sending
        needed = [sending.source.index] if sending is not None and sending.source.has_view else []
        if not is_short:
            needed += [
                replica.synced_index
                for replica in parts.place.peer_progress()
                if replica.synced_index
                and not replica.waits_for_snapshot
                and replica.silent_ms < self._settings.patience_ms
            ]
        return min(needed, default=0)

    def stop(self) -> None:
        """Cancel all transfers. Also called on losing leadership."""
        self._sweep = None
        self._behind.clear()
        self._release()

    # Timers

    def tick(self) -> None:
        """Run the next slice of work."""
        self._ticked_ms = self._parts.now_ms()
        if not self._is_leading():
            self.stop()
            return
        if self._sending is None and self._is_swept():
            self._begin()
        sending = self._sending
        if sending is None:
            return
        if sending.source.is_measured:
            self._continue(sending)
            return
        sending.source.measure()
        if sending.source.is_measured:
            self._offer(sending)

    def _continue(self, sending: _Sending) -> None:
        now_ms, source = self._parts.now_ms(), sending.source
        if sending.streaming and not sending.in_flight and sending.unsent is None:
            # The follower owes no reply.
            sending.last_contact_ms = now_ms
        if source.has_view and not source.bodies_done and now_ms - source.made_ms >= self._view_ms_max:
            source.drop_view()
            self._view_ms_max *= 2
        if now_ms >= min(sending.last_contact_ms + self._settings.patience_ms, self._stuck_ms(sending)):
            self._end(0)
        elif self._needs_view(sending):
            self._restart(sending)
        elif self._is_unanswered(sending, now_ms):
            self._offer(sending)
        elif self._may_send(sending, now_ms):
            self._send_next(sending, now_ms)

    @property
    def next_deadline_ms(self) -> int:
        """The latest time at which `tick` must run."""
        now_ms, sending = self._parts.now_ms(), self._sending
        if self._sweep is not None:
            return self._ticked_ms + (NOT_SENT_RETRY_MS if self._sweep.is_stalled else 0)
        if sending is None:
            # Waiting for a free slot or for a stalled store.
            return self._ticked_ms + NOT_SENT_RETRY_MS if self._behind else NEVER_MS
        if not sending.source.is_measured:
            return now_ms
        if sending.unsent is not None or sending.source.is_waiting:
            return self._ticked_ms + NOT_SENT_RETRY_MS
        if self._needs_view(sending) or (sending.streaming and not sending.ended and self._has_window(sending)):
            return now_ms + self._rate.wait_ms(now_ms)
        return min(max(sending.last_contact_ms, sending.asked_ms) + self._settings.retry_ms, self._stuck_ms(sending))

    # Internals

    def _is_leading(self) -> bool:
        place = self._parts.place
        if place.is_leader and self._term != place.term:
            # This node leads in a new term, so cancel any transfer from an earlier one.
            self._release()
            self._term, self._led_ms = place.term, self._parts.now_ms()
        return place.is_leader

    def _is_sending_to(self, peer: str) -> bool:
        return self._sending is not None and self._sending.peer == peer

    def _is_swept(self) -> bool:
        """Advance the tombstone sweep and its flush. Return True once a new view may be taken."""
        if self._sweep is None:
            return self._parts.flushes.done(self._ticket)
        # Use the same budget per slice as for pairs, because there may be millions of tombstones.
        end_ms = self._parts.now_ms() + PAIRS_MS_MAX
        for _ in range(PAIRS_MAX // KEYS_READ):
            if not self._sweep.step():
                self._sweep, self._ticket = None, self._parts.flushes.request()
                break
            if self._sweep.is_stalled or self._parts.now_ms() >= end_ms:
                break
        return False

    def _begin(self) -> None:
        """Start a transfer to the next follower, taking a slot and a view of the store."""
        parts = self._parts
        if not self._behind or not self._may_offer():
            return
        # The view would miss writes that are still buffered for a stalled store.
        if not parts.replica.flush_writes() or not self._slots.take():
            return
        peer = self._behind.popleft()
        source = Source(parts, self._repair, self._tombstones_max)
        base_term = parts.log.term_at(parts.shard, source.index)
        if source.index == 0 or base_term is None:
            source.close()
            self._slots.give_back()
            parts.place.snapshot_done(peer, 0)
            return
        # Flush, or the view would also have to skip later writes for as long as they share its memtable.
        parts.flushes.request()
        self._sending = _Sending(peer, source, base_term, 0, parts.now_ms(), parts.now_ms())

    def _may_offer(self) -> bool:
        """Return whether the state is as new as any earlier leader's offer. An older one makes a follower drop bodies.

        The wait is short, because if other members are lost the leader needs this very follower to become ready.
        """
        return self._parts.place.is_ready or self._parts.now_ms() - self._led_ms >= self._settings.retry_ms

    def _needs_view(self, sending: _Sending) -> bool:
        """Return whether all bodies have arrived and the view was dropped meanwhile."""
        return not sending.source.has_view and sending.source.bodies_done and not sending.in_flight

    def _restart(self, sending: _Sending) -> None:
        """Restart with the current state, ahead of other followers. The follower keeps the bodies it has."""
        self._release()
        self._behind.appendleft(sending.peer)

    def _offer(self, sending: _Sending) -> None:
        self._attempts += 1
        sending.attempt = self._attempts
        sending.asked_ms = self._parts.now_ms()
        sending.streaming = False
        _clear_in_flight(sending)
        source = sending.source
        offer = Offer(
            sending.attempt,
            source.index,
            sending.base_term,
            self._parts.configuration(source.index),
            source.stamped_ms,
            format_of(self._parts.store),
            source.size_bytes,
        )
        self._send(sending, offer, True)

    def _stream(self, sending: _Sending, want: Resume) -> None:
        if sending.number == 0:
            about_bytes = sending.source.size_bytes
            LOG.info(
                "sending %s a snapshot of shard %d, about %d bytes",
                sending.peer,
                self._parts.shard,
                about_bytes,
                extra={"shard": self._parts.shard, "peer": sending.peer},
            )
        sending.source.seek(want.bodies_after, want.pairs_after)
        sending.streaming, sending.ended, sending.number = True, False, 0
        _clear_in_flight(sending)

    def _is_unanswered(self, sending: _Sending, now_ms: int) -> bool:
        waits = not sending.streaming or bool(sending.in_flight)
        return waits and now_ms - max(sending.last_contact_ms, sending.asked_ms) >= self._settings.retry_ms

    def _stuck_ms(self, sending: _Sending) -> int:
        """Return when a follower without progress times out, allowing for verification in proportion to the state."""
        checking_ms = sending.source.digest.pairs // CHECKED_PER_MS if sending.ended else 0
        return sending.moved_ms + self._settings.progress_ms_max + checking_ms

    def _has_window(self, sending: _Sending) -> bool:
        if sending.source.bodies_done and not sending.source.has_view:
            return False
        return sending.in_flight_bytes < self._settings.window_bytes and len(sending.in_flight) < IN_FLIGHT_MAX

    def _may_send(self, sending: _Sending, now_ms: int) -> bool:
        if not sending.streaming or (sending.ended and sending.unsent is None):
            return False
        return self._has_window(sending) and self._rate.wait_ms(now_ms) == 0

    def _send_next(self, sending: _Sending, now_ms: int) -> None:
        try:
            message = sending.unsent or self._next(sending)
        except TooManyTombstones:
            self._tombstones_max *= 2
            self._sweep = TombstoneSweep(self._parts.store, *sending.source.rest)
            self._restart(sending)
            return
        if message is None:
            # Data that is dead or already on the follower was skipped. That counts as progress the first time.
            if sending.source.position > sending.position:
                sending.position, sending.moved_ms = sending.source.position, now_ms
            return
        sending.ended = isinstance(message, Ending)
        if not self._send(sending, message, urgent=False):
            sending.unsent = message
            return
        sending.unsent = None
        size = size_bytes(message)
        self._rate.spend(size, now_ms)
        self.sent_bytes += size
        if not sending.in_flight:
            # Restart the reply timer: the follower had nothing to answer until now.
            sending.asked_ms = now_ms
        sending.in_flight.append((message.number, size))
        sending.in_flight_bytes += size

    def _next(self, sending: _Sending) -> Chunk | Ending | None:
        source, size = sending.source, self._settings.message_bytes
        number = sending.number + 1
        has_bodies = source.bodies_done
        bodies = () if has_bodies else source.bodies(size)
        pairs = source.pairs(size) if has_bodies else ()
        if bodies or pairs:
            sending.number = number
            return Chunk(sending.attempt, number, bodies, pairs)
        if not source.is_done:
            return None
        sending.number = number
        return Ending(sending.attempt, number, source.digest.pairs, source.digest.value())

    def _end(self, index: int) -> None:
        sending = self._sending
        if sending is None:
            return
        last = self._parts.log.shard_state(self._parts.shard).last_index
        if index:
            self._view_ms_max, self._tombstones_max = self._settings.view_ms_max, TOMBSTONES_MAX
        self._release()
        self._parts.place.snapshot_done(sending.peer, min(index, last))

    def _release(self) -> None:
        if self._sending is not None:
            self.damaged_bodies += self._sending.source.damaged_bodies
            self._sending.source.close()
            self._sending = None
            self._slots.give_back()

    def _send(self, sending: _Sending, message: SnapshotMessage, urgent: bool) -> bool:
        parts = self._parts
        envelope = Envelope(parts.shard, parts.member(), sending.peer, self._term, message)
        return parts.send(sending.peer, envelope, urgent)


def _answered(sending: _Sending, number: int) -> bool:
    """Remove the acknowledged messages from the window, and return whether there were any."""
    before = len(sending.in_flight)
    while sending.in_flight and sending.in_flight[0][0] <= number:
        sending.in_flight_bytes -= sending.in_flight.popleft()[1]
    return len(sending.in_flight) < before


def _clear_in_flight(sending: _Sending) -> None:
    sending.in_flight.clear()
    sending.in_flight_bytes = 0
    sending.unsent = None
