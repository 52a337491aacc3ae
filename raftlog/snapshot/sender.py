"""The sending end of snapshots of one shard: from a leader to followers that need what its log no longer has.

Rule 1: the loop is never held: one call reads and sends one message, the work of a few milliseconds.
Rule 2: what is on its way unanswered fits a window; what is sent a second fits the node's rate; one follower at a time.
Rule 3: a link that breaks costs what was on its way: the offer is made again and the follower says what it has. Who
owes an answer and is silent for too long, or answers and comes no further, is given up: nothing is kept for it for
ever. While nothing is on its way it owes none: what nobody needs any more may take this node minutes to pass over.
Rule 4: the bodies may take days, the pairs do not. So the view of the store, and the log behind it, are kept for a
minute; if the bodies take longer, a new view is taken once they are there. The follower keeps them, and lacks few.
Rule 5: a view in which too much was deleted at one place would hold the loop there. It is given up, and the
tombstones are swept for the next one (`snapshot_tombstones`).
Rule 6: nothing begins anew for ever, unless the shard is written twice as fast as it is sent. Where a view was given up
the next one may last, or pass over, twice as much. And the log is kept for who is sent entries, too, until the disk
fills up: after a snapshot a follower lacks what was logged while that came.
"""

from __future__ import annotations

import logging
from collections import deque
from dataclasses import dataclass, field

from tallymq.raftlog.apply.state_format import format_of
from tallymq.raftlog.errors import TooManyTombstones
from tallymq.raftlog.membership import node_of
from tallymq.raftlog.snapshot.messages import (
    Ack,
    Ending,
    Envelope,
    Installed,
    Offer,
    Pieces,
    Refused,
    SnapshotMessage,
    Want,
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
"""Messages on their way, however small: half of what a follower lets wait for its disk."""
CHECKED_PER_MS = 10
"""Pairs that a follower reads back at the end, at the least."""


@dataclass(slots=True)
class _Sending:
    """One follower's snapshot on its way."""

    peer: str
    source: Source
    base_term: int
    attempt: int
    heard_ms: int
    moved_ms: int
    # Since when the follower owes an answer, unless it gave one later.
    asked_ms: int = 0
    streaming: bool = False
    ended: bool = False
    number: int = 0
    unsent: Pieces | Ending | None = None
    position: tuple[int, bytes] = (0, b"")
    in_flight: deque[tuple[int, int]] = field(default_factory=deque)
    in_flight_bytes: int = 0


class Sender:
    """One shard's sending end. Driven by messages and ticks."""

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

    # What happens

    def behind(self, peer: str) -> None:
        """A follower needs what the log has no more; called by the leader's consensus."""
        has_room = len(self._behind) < PEERS_MAX
        # Asked first: what an earlier leadership of this node still sends to it is void, and of no use to it.
        if self._is_leading() and peer not in self._behind and not self._is_sending_to(peer) and has_room:
            self._behind.append(peer)

    def take(self, peer: str, envelope: Envelope) -> None:
        """Take a follower's word about the snapshot it is sent."""
        sending, message = self._sending, envelope.message
        if sending is None or sending.peer != peer or envelope.term != self._parts.place.term:
            return
        if getattr(message, "attempt", 0) != sending.attempt or not self._is_leading():
            return
        sending.heard_ms = self._parts.now_ms()
        if isinstance(message, Want):
            self._stream(sending, message)
        elif isinstance(message, Ack):
            if _answered(sending, message.number):
                sending.moved_ms = sending.heard_ms
        elif isinstance(message, Installed):
            self._end(message.index)
        elif isinstance(message, Refused):
            self._end(0)

    def connected(self, node: str) -> None:
        """What was on its way to the follower on this node may be lost: offer again, at once."""
        # Who leads no more has no say, and would speak for a term that is another's.
        sending = self._sending if self._is_leading() else None
        # What is not measured yet is offered as soon as it is.
        if sending is not None and sending.source.is_measured and node_of(sending.peer) == node:
            self._offer(sending)

    def floor(self, *, is_short: bool = False) -> int:
        """The entry after which the leader's log must keep everything for followers that are behind; 0: nobody.

        `is_short`: the disk fills up, so that only who is being sent the state counts.
        """
        parts, sending = self._parts, self._sending
        floors = [sending.source.index] if sending is not None and sending.source.has_view else []
        if not is_short:
            floors += [
                copy.synced_index
                for copy in parts.place.peer_copies()
                if copy.synced_index and not copy.waits_for_snapshot and copy.silent_ms < self._settings.patience_ms
            ]
        return min(floors, default=0)

    def stop(self) -> None:
        """Send nothing more; called also where leadership is lost."""
        self._sweep = None
        self._behind.clear()
        self._release()

    # What is due

    def tick(self) -> None:
        """Do the next slice."""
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
            self._go_on(sending)
            return
        sending.source.measure()
        if sending.source.is_measured:
            self._offer(sending)

    def _go_on(self, sending: _Sending) -> None:
        now_ms, source = self._parts.now_ms(), sending.source
        if sending.streaming and not sending.in_flight and sending.unsent is None:
            # It owes no answer.
            sending.heard_ms = now_ms
        if source.has_view and not source.bodies_done and now_ms - source.made_ms >= self._view_ms_max:
            source.give_up_view()
            self._view_ms_max *= 2
        if now_ms >= min(sending.heard_ms + self._settings.patience_ms, self._stuck_ms(sending)):
            self._end(0)
        elif self._needs_view(sending):
            self._begin_anew(sending)
        elif self._is_unanswered(sending, now_ms):
            self._offer(sending)
        elif self._may_send(sending, now_ms):
            self._send_next(sending, now_ms)

    @property
    def next_deadline_ms(self) -> int:
        """When `tick` has something to do at the latest."""
        now_ms, sending = self._parts.now_ms(), self._sending
        if self._sweep is not None:
            return self._ticked_ms + (NOT_SENT_RETRY_MS if self._sweep.is_stalled else 0)
        if sending is None:
            # There may be no slot, or a stalled store.
            return self._ticked_ms + NOT_SENT_RETRY_MS if self._behind else NEVER_MS
        if not sending.source.is_measured:
            return now_ms
        if sending.unsent is not None or sending.source.is_waiting:
            return self._ticked_ms + NOT_SENT_RETRY_MS
        if self._needs_view(sending) or (sending.streaming and not sending.ended and self._has_window(sending)):
            return now_ms + self._rate.wait_ms(now_ms)
        return min(max(sending.heard_ms, sending.asked_ms) + self._settings.retry_ms, self._stuck_ms(sending))

    # Inside

    def _is_leading(self) -> bool:
        place = self._parts.place
        if place.is_leader and self._term != place.term:
            # A later leadership of this node: what was begun in an earlier one is void.
            self._release()
            self._term, self._led_ms = place.term, self._parts.now_ms()
        return place.is_leader

    def _is_sending_to(self, peer: str) -> bool:
        return self._sending is not None and self._sending.peer == peer

    def _is_swept(self) -> bool:
        """Do what is to be done before there is another view; whether there is nothing."""
        if self._sweep is None:
            return self._parts.flushes.done(self._ticket)
        # As much as of the pairs in one turn: there may be millions.
        end_ms = self._parts.now_ms() + PAIRS_MS_MAX
        for _ in range(PAIRS_MAX // KEYS_READ):
            if not self._sweep.step():
                self._sweep, self._ticket = None, self._parts.flushes.request()
                break
            if self._sweep.is_stalled or self._parts.now_ms() >= end_ms:
                break
        return False

    def _begin(self) -> None:
        """Take the next follower, a slot, and a reader of the store as it is now."""
        parts = self._parts
        if not self._behind or not self._may_offer():
            return
        # What lies on top of a stalled store would be missing.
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
        # What is written from now on the view would pass over, too, for as long as it lies in the same table in memory.
        parts.flushes.request()
        self._sending = _Sending(peer, source, base_term, 0, parts.now_ms(), parts.now_ms())

    def _may_offer(self) -> bool:
        """Whether the state is as new as any that an earlier leader offered: for an older one a follower drops bodies.

        But where others are lost this leader needs that very follower to be ready: so it does not wait for long.
        """
        return self._parts.place.is_ready or self._parts.now_ms() - self._led_ms >= self._settings.retry_ms

    def _needs_view(self, sending: _Sending) -> bool:
        """Whether all bodies are there, and the view was given up meanwhile."""
        return not sending.source.has_view and sending.source.bodies_done and not sending.in_flight

    def _begin_anew(self, sending: _Sending) -> None:
        """Offer the state as it is now, next; the follower goes on with the bodies it has."""
        self._release()
        self._behind.appendleft(sending.peer)

    def _offer(self, sending: _Sending) -> None:
        self._attempts += 1
        sending.attempt = self._attempts
        sending.asked_ms = self._parts.now_ms()
        sending.streaming = False
        _forget_flight(sending)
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
        self._say(sending, offer, True)

    def _stream(self, sending: _Sending, want: Want) -> None:
        if sending.number == 0:
            about_bytes = sending.source.size_bytes
            LOG.info("%s is sent a snapshot of shard %d, about %d bytes", sending.peer, self._parts.shard, about_bytes)
        sending.source.seek(want.bodies_after, want.pairs_after)
        sending.streaming, sending.ended, sending.number = True, False, 0
        _forget_flight(sending)

    def _is_unanswered(self, sending: _Sending, now_ms: int) -> bool:
        waits = not sending.streaming or bool(sending.in_flight)
        return waits and now_ms - max(sending.heard_ms, sending.asked_ms) >= self._settings.retry_ms

    def _stuck_ms(self, sending: _Sending) -> int:
        """Return when a follower that comes no further is given up: to check what it has takes as long as that is."""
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
            self._begin_anew(sending)
            return
        if message is None:
            # What the follower has, or nobody needs any more, was passed over: progress, if it is the first time.
            if sending.source.position > sending.position:
                sending.position, sending.moved_ms = sending.source.position, now_ms
            return
        sending.ended = isinstance(message, Ending)
        if not self._say(sending, message, urgent=False):
            sending.unsent = message
            return
        sending.unsent = None
        size = size_bytes(message)
        self._rate.spend(size, now_ms)
        self.sent_bytes += size
        if not sending.in_flight:
            # It may have been silent for long: there was nothing to answer.
            sending.asked_ms = now_ms
        sending.in_flight.append((message.number, size))
        sending.in_flight_bytes += size

    def _next(self, sending: _Sending) -> Pieces | Ending | None:
        source, size = sending.source, self._settings.message_bytes
        number = sending.number + 1
        has_bodies = source.bodies_done
        bodies = () if has_bodies else source.bodies(size)
        pairs = source.pairs(size) if has_bodies else ()
        if bodies or pairs:
            sending.number = number
            return Pieces(sending.attempt, number, bodies, pairs)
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

    def _say(self, sending: _Sending, message: SnapshotMessage, urgent: bool) -> bool:
        parts = self._parts
        envelope = Envelope(parts.shard, parts.member(), sending.peer, self._term, message)
        return parts.send(sending.peer, envelope, urgent)


def _answered(sending: _Sending, number: int) -> bool:
    """Account for what arrived; whether that is more than was known before."""
    before = len(sending.in_flight)
    while sending.in_flight and sending.in_flight[0][0] <= number:
        sending.in_flight_bytes -= sending.in_flight.popleft()[1]
    return len(sending.in_flight) < before


def _forget_flight(sending: _Sending) -> None:
    sending.in_flight.clear()
    sending.in_flight_bytes = 0
    sending.unsent = None
