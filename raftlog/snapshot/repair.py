"""Damaged bodies: what a node cannot read of its own log it asks of the others, one after the other.

Rule 1: only bytes of entries that are applied here: what Raft still has to agree on is not repaired by asking.
Rule 2: what comes covers exactly what was damaged, and is believed if it has the checksum that the state states of it.
Where Raft or the scrub asks, no checksum is known (the damage may be in the record's own): then the other node's is
believed, for an entry of one index and term that is applied on both is the same bytes. Nobody answers with another.
Rule 3: a repair is a body copy: synced first, then the store is told where the bytes are now. No vote depends on it.
Rule 4: few at a time, each node asked once until someone wants to read the body again; who was silent comes late, and
who is not connected last.
Rule 5: what a snapshot left out is asked for so slowly that a link holds the answers: it drops what is too much. Where
somebody was silent all are asked once more.
"""

from __future__ import annotations

import logging
from collections import deque
from dataclasses import dataclass, field

import google_crc32c

from tallymq.raftlog.errors import BodyDamaged
from tallymq.raftlog.snapshot.messages import BodyFound, BodyWanted, Envelope, SnapshotMessage
from tallymq.raftlog.snapshot.settings import NEVER_MS, Parts, Rate, SnapshotSettings
from tallymq.raftlog.storage.keys import location_key
from tallymq.raftlog.storage.locations import Location, decode_location
from tallymq.raftlog.wal.bodies import BodyCopy
from tallymq.txn.model.types import Reference
from tallymq.txn.queries.lookup import is_body_needed

LOG = logging.getLogger(__name__)

WANTED_MAX = 256
LEFT_OUT_MAX = 65_536
"""Bodies that a snapshot came without; what is more the scrub finds."""
LEFT_OUT_AT_ONCE = 3
"""Of these so many may be on their way here: as many of the largest entries as a link has room for."""
UNSYNCED_RETRY_MS = 20


@dataclass(slots=True)
class _Repairing:
    """A body that is asked for: of all that was held of an entry, or for the bytes of one batch, or both."""

    index: int
    reference: Reference | None
    to_ask: deque[str]
    asked: str = ""
    asked_ms: int = 0
    was_silent: bool = False
    """Whether somebody who is connected did not answer."""
    again: bool = False
    """Whether all are to be asked once more then."""
    copies: list[BodyCopy] = field(default_factory=list)


class Repair:
    """One shard's damaged bodies. Driven by messages, ticks and syncs."""

    def __init__(self, parts: Parts, settings: SnapshotSettings, rate: Rate) -> None:
        self._parts = parts
        self._settings = settings
        self._rate = rate
        self._wanted: dict[int, _Repairing] = {}
        # Each with whether all may be asked for it once more.
        self._left_out: deque[tuple[int, bool]] = deque()
        # When the answer of those who were asked last and said nothing was given up.
        self._silent_ms: dict[str, int] = {}
        self._ticked_ms = 0
        self.repaired_count = 0
        self.unrepaired_count = 0

    def damaged(self, reference: Reference) -> None:
        """Somebody wanted to read these bytes, and they are not what was stored."""
        self._want(reference.index, reference)

    def unreadable(self, index: int) -> None:
        """What is held of an entry could not be read; `body_sought` of the shard's consensus is told what became of it.

        It is forgotten where too much is asked for already, or the entry is not applied: say it again.
        """
        self._want(index, None)

    def left_out(self, index: int) -> None:
        """A snapshot comes without this body: the others are asked for it as soon as its state is the one here."""
        if len(self._left_out) < LEFT_OUT_MAX:
            self._left_out.append((index, True))

    def is_asked(self, index: int) -> bool:
        """Whether somebody who is connected was asked for it, and did not say yet that it is not to be had there."""
        repairing = self._wanted.get(index)
        return repairing is not None and repairing.asked != ""

    def forget(self) -> None:
        """Ask for nothing any more: the state is another one."""
        self._wanted.clear()
        self._left_out.clear()

    @property
    def is_busy(self) -> bool:
        """Whether the others are being asked for anything."""
        return bool(self._wanted)

    def _want(self, index: int, reference: Reference | None, *, again: bool = False) -> None:
        is_known = index in self._wanted or index > self._parts.replica.applied_index
        if is_known or len(self._wanted) >= WANTED_MAX or not self._is_needed(index):
            return
        self._wanted[index] = _Repairing(index, reference, deque(self._parts.peers()), again=again)
        self._ask_next(self._wanted[index])

    def take(self, peer: str, envelope: Envelope) -> None:
        """Take a question, or an answer."""
        message = envelope.message
        if isinstance(message, BodyWanted):
            self._answer(peer, envelope.term, message.index)
        elif isinstance(message, BodyFound):
            self._take_body(peer, message)

    def tick(self) -> None:
        """Ask the next node where one did not answer."""
        self._ticked_ms = now_ms = self._parts.now_ms()
        for repairing in list(self._wanted.values()):
            if not repairing.copies and now_ms - repairing.asked_ms >= self._settings.retry_ms:
                if repairing.asked:
                    repairing.was_silent = True
                    self._silent_ms[repairing.asked] = now_ms
                self._ask_next(repairing)
        self.synced()

    def synced(self) -> None:
        """Tell the store of the copies that are durable; then there may be room to ask for more."""
        self._take_copies()
        for _ in range(WANTED_MAX):
            if not self._may_ask_for_more():
                return
            index, again = self._left_out.popleft()
            # Another snapshot may have brought it.
            if self._location(index) is None:
                self._want(index, None, again=again)

    def _may_ask_for_more(self) -> bool:
        if not self._left_out or self._left_out[0][0] > self._parts.replica.applied_index:
            return False
        coming = [repairing for repairing in self._wanted.values() if repairing.asked]
        return len(coming) < LEFT_OUT_AT_ONCE and len(self._wanted) < WANTED_MAX

    def _take_copies(self) -> None:
        for index, repairing in list(self._wanted.items()):
            if repairing.copies and all(copy.round <= self._parts.log.round_synced for copy in repairing.copies):
                if not self._is_needed(index):
                    del self._wanted[index]
                    continue
                if not self._parts.store.write([copy.pair() for copy in repairing.copies]):
                    return
                self._parts.log.repaired(self._parts.shard, index)
                # The damaged record may lie where the next start would scan; after a flush it does not.
                self._parts.flushes.request()
                self.repaired_count += 1
                LOG.warning(
                    "entry %d of shard %d was damaged here: repaired from node %s",
                    index,
                    self._parts.shard,
                    repairing.asked,
                )
                del self._wanted[index]
                self._parts.place.body_sought(index, found=True)

    @property
    def next_deadline_ms(self) -> int:
        """When `tick` has something to do at the latest."""
        if self._may_ask_for_more():
            return self._ticked_ms
        if not self._wanted:
            return NEVER_MS
        if any(repairing.copies for repairing in self._wanted.values()):
            return self._ticked_ms + UNSYNCED_RETRY_MS
        return min(repairing.asked_ms for repairing in self._wanted.values()) + self._settings.retry_ms

    # Asking

    def _ask_next(self, repairing: _Repairing) -> None:
        index = repairing.index
        if not repairing.to_ask:
            # Whoever wants to read it again starts anew.
            self.unrepaired_count += 1
            del self._wanted[index]
            if repairing.was_silent and repairing.again:
                self._left_out.append((index, False))
            self._parts.place.body_sought(index, found=False)
            return
        repairing.asked, repairing.asked_ms = "", self._parts.now_ms()
        for peer in sorted(repairing.to_ask, key=lambda peer: self._silent_ms.get(peer, 0)):
            if self._say(peer, BodyWanted(index), urgent=True):
                repairing.asked = peer
                repairing.to_ask.remove(peer)
                return
        # Nobody left is connected: each gets its time to come back.
        repairing.to_ask.popleft()

    def _take_body(self, peer: str, found: BodyFound) -> None:
        self._silent_ms.pop(peer, None)
        repairing = self._wanted.get(found.index)
        if repairing is None or repairing.copies or repairing.asked != peer:
            return
        body = self._fitting(repairing, found) if found.found else None
        if body is None:
            self._ask_next(repairing)
            return
        start, data = body
        copy = self._parts.log.append_body_copy(self._parts.shard, found.index, found.entry_term, start, data)
        repairing.copies.append(copy)

    def _fitting(self, repairing: _Repairing, found: BodyFound) -> tuple[int, bytes] | None:
        """Return the part that takes the place of what is damaged; None if what came does not cover it or is wrong."""
        reference = repairing.reference
        if reference is not None:
            begin = reference.start - found.start
            batch = found.data[begin : begin + reference.length] if begin >= 0 else b""
            if len(batch) != reference.length or google_crc32c.value(batch) != reference.crc32c:
                return None
        own = self._location(repairing.index)
        if own is None:
            return found.start, found.data
        # Raft may still read the entry from here: it must be all that was there.
        cut = own.start - found.start
        data = found.data[cut : cut + own.length] if cut >= 0 else b""
        return (own.start, data) if len(data) == own.length and own.term == found.entry_term else None

    def _is_needed(self, index: int) -> bool:
        """Whether Raft or the state needs it: what neither does must not come to have a place again."""
        parts = self._parts
        return index > parts.log.base_index(parts.shard) or is_body_needed(parts.replica.view, index)

    def _location(self, index: int) -> Location | None:
        value = self._parts.store.get(location_key(self._parts.shard, index))
        return None if value is None else decode_location(value)

    # Answering

    def _answer(self, peer: str, term: int, index: int) -> None:
        now_ms = self._parts.now_ms()
        if self._rate.wait_ms(now_ms) > self._settings.retry_ms:
            # It will ask somebody else, or again.
            return
        try:
            if index > self._parts.replica.applied_index:
                # Not agreed on as far as this node knows: it may be another entry than the one that is asked for.
                raise LookupError(index)
            body = self._parts.log.open_body(self._parts.shard, index)
            data = body.read(body.length)
            answer = BodyFound(index, body.term, body.start, data, found=len(data) > 0)
        except (BodyDamaged, LookupError, ValueError):
            answer = BodyFound(index)
        self._rate.spend(len(answer.data), now_ms)
        self._say(peer, answer, urgent=False)

    def _say(self, peer: str, message: SnapshotMessage, *, urgent: bool) -> bool:
        parts = self._parts
        return parts.send(peer, Envelope(parts.shard, parts.member(), peer, parts.place.term, message), urgent)
