"""Repairs bodies that are unreadable in the local log by requesting them from one peer after another.

- Only locally applied entries are repaired. Entries that Raft has yet to commit are never fetched this way.
- The replacement covers exactly the damaged bytes and must match the checksum in the state. For requests from Raft or
  the scrub no checksum is known, as the record's own may be damaged. The peer's bytes are then trusted: an entry with
  the same index and term that both nodes have applied is identical, and peers serve only applied entries.
- A peer's sparse copy is taken as it is. It lacks only batches that committed entries have deleted. Raft cannot use it.
- A repair is a body copy, synced before the store's location is updated. No vote depends on it.
- Few repairs run at once, and each peer is asked once until the body is read again. Peers that timed out are asked
  later, and disconnected ones last.
- Bodies omitted from a snapshot are requested slowly enough for the link to buffer the replies, because it drops any
  excess. If a peer timed out, all peers are asked once more.
"""

import logging
from collections import deque
from dataclasses import dataclass, field

import google_crc32c

from tallymq.raftlog.errors import BodyDamaged
from tallymq.raftlog.snapshot.messages import BodyReply, BodyRequest, Envelope, SnapshotMessage
from tallymq.raftlog.snapshot.settings import NEVER_MS, Parts, Rate, SnapshotSettings
from tallymq.raftlog.storage.keys import location_key
from tallymq.raftlog.storage.locations import Location, decode_location
from tallymq.raftlog.wal.bodies import BodyCopy
from tallymq.raftlog.wal.sparse import SPARSE_START, read_span, reader_of
from tallymq.txn.model.types import Reference
from tallymq.txn.queries.lookup import is_body_needed

LOG = logging.getLogger(__name__)

PENDING_MAX = 256
OMITTED_MAX = 65_536
"""Most bodies tracked as omitted from a snapshot. The scrub finds any others."""
OMITTED_IN_FLIGHT_MAX = 3
"""Most omitted bodies in flight: the number of maximum-size entries that a link can buffer."""
UNSYNCED_RETRY_MS = 20


@dataclass(slots=True)
class _Repairing:
    """A repair in progress, of an entry's stored bytes, of one batch in it, or both."""

    index: int
    reference: Reference | None
    to_ask: deque[str]
    asked: str = ""
    asked_ms: int = 0
    was_silent: bool = False
    """Whether a connected peer failed to reply."""
    again: bool = False
    """Whether to ask all peers once more in that case."""
    copies: list[BodyCopy] = field(default_factory=list)


class Repair:
    """Body repair for one shard. Driven by messages, ticks and syncs."""

    def __init__(self, parts: Parts, settings: SnapshotSettings, rate: Rate) -> None:
        self._parts = parts
        self._settings = settings
        self._rate = rate
        self._pending: dict[int, _Repairing] = {}
        # Each omitted index, and whether it has a retry left.
        self._omitted: deque[tuple[int, bool]] = deque()
        # When each peer's last request timed out, if the peer has not replied since.
        self._silent_ms: dict[str, int] = {}
        self._ticked_ms = 0
        self.repaired_count = 0
        self.unrepaired_count = 0
        # The last group commit with a copy from a peer, including a copy that was dropped later.
        self.bodies_group_commit = 0

    def damaged(self, reference: Reference) -> None:
        """Repair a batch that a reader found damaged."""
        self._request(reference.index, reference)

    def unreadable(self, index: int) -> None:
        """Repair an unreadable entry, and report the outcome to Raft's `repair_finished`.

        The request is dropped if too many are pending or the entry is not applied, so the caller must repeat it.
        """
        self._request(index, None)

    def note_omitted(self, index: int) -> None:
        """Record a body omitted from a snapshot. It is requested once the snapshot is installed."""
        if len(self._omitted) < OMITTED_MAX:
            self._omitted.append((index, True))

    def is_asked(self, index: int) -> bool:
        """Return whether a request for this body is in flight to a connected peer."""
        repairing = self._pending.get(index)
        return repairing is not None and repairing.asked != ""

    def forget(self) -> None:
        """Cancel all repairs, because the state has been replaced."""
        self._pending.clear()
        self._omitted.clear()

    @property
    def is_busy(self) -> bool:
        """Whether any repair is in progress."""
        return bool(self._pending)

    def _request(self, index: int, reference: Reference | None, *, again: bool = False) -> None:
        is_known = index in self._pending or index > self._parts.replica.applied_index
        if is_known or len(self._pending) >= PENDING_MAX or not self._is_needed(index):
            return
        self._pending[index] = _Repairing(index, reference, deque(self._parts.peers()), again=again)
        self._ask_next(self._pending[index])

    def take(self, peer: str, envelope: Envelope) -> None:
        """Handle a request or a reply."""
        message = envelope.message
        if isinstance(message, BodyRequest):
            self._answer(peer, envelope.term, message.index)
        elif isinstance(message, BodyReply):
            self._take_body(peer, message)

    def tick(self) -> None:
        """Move timed-out requests on to the next peer."""
        self._ticked_ms = now_ms = self._parts.now_ms()
        for repairing in list(self._pending.values()):
            if not repairing.copies and now_ms - repairing.asked_ms >= self._settings.retry_ms:
                if repairing.asked:
                    repairing.was_silent = True
                    self._silent_ms[repairing.asked] = now_ms
                self._ask_next(repairing)
        self.synced()

    def synced(self) -> None:
        """Store the locations of durable copies, then request more omitted bodies if the limits allow."""
        self._take_copies()
        for _ in range(PENDING_MAX):
            if not self._may_ask_for_more():
                return
            index, again = self._omitted.popleft()
            # Another snapshot may have delivered it.
            if self._location(index) is None:
                self._request(index, None, again=again)

    def _may_ask_for_more(self) -> bool:
        if not self._omitted or self._omitted[0][0] > self._parts.replica.applied_index:
            return False
        coming = [repairing for repairing in self._pending.values() if repairing.asked]
        return len(coming) < OMITTED_IN_FLIGHT_MAX and len(self._pending) < PENDING_MAX

    def _take_copies(self) -> None:
        for index, repairing in list(self._pending.items()):
            if repairing.copies and all(
                copy.group_commit <= self._parts.log.synced_group_commit for copy in repairing.copies
            ):
                if not self._is_needed(index):
                    del self._pending[index]
                    continue
                if not self._parts.store.write([copy.pair() for copy in repairing.copies]):
                    return
                self._parts.log.repaired(self._parts.shard, index)
                # Recovery might scan the damaged record. A flush moves the recovery start past it.
                self._parts.flushes.request()
                self.repaired_count += 1
                LOG.warning(
                    "entry %d of shard %d was damaged here: repaired from node %s",
                    index,
                    self._parts.shard,
                    repairing.asked,
                    extra={"shard": self._parts.shard},
                )
                del self._pending[index]
                self._parts.place.repair_finished(index, found=repairing.copies[0].start != SPARSE_START)

    @property
    def next_deadline_ms(self) -> int:
        """The latest time at which `tick` must run."""
        if self._may_ask_for_more():
            return self._ticked_ms
        if not self._pending:
            return NEVER_MS
        if any(repairing.copies for repairing in self._pending.values()):
            return self._ticked_ms + UNSYNCED_RETRY_MS
        return min(repairing.asked_ms for repairing in self._pending.values()) + self._settings.retry_ms

    # Requesting

    def _ask_next(self, repairing: _Repairing) -> None:
        index = repairing.index
        if not repairing.to_ask:
            # The next read of the body starts a new repair.
            self.unrepaired_count += 1
            del self._pending[index]
            if repairing.was_silent and repairing.again:
                self._omitted.append((index, False))
            self._parts.place.repair_finished(index, found=False)
            return
        repairing.asked, repairing.asked_ms = "", self._parts.now_ms()
        for peer in sorted(repairing.to_ask, key=lambda peer: self._silent_ms.get(peer, 0)):
            if self._send(peer, BodyRequest(index), urgent=True):
                repairing.asked = peer
                repairing.to_ask.remove(peer)
                return
        # No remaining peer is connected. Allow one retry interval per peer for it to reconnect.
        repairing.to_ask.popleft()

    def _take_body(self, peer: str, found: BodyReply) -> None:
        self._silent_ms.pop(peer, None)
        repairing = self._pending.get(found.index)
        if repairing is None or repairing.copies or repairing.asked != peer:
            return
        body = self._fitting(repairing, found) if found.found else None
        if body is None:
            self._ask_next(repairing)
            return
        start, data = body
        copy = self._parts.log.append_body_copy(self._parts.shard, found.index, found.entry_term, start, data)
        repairing.copies.append(copy)
        self.bodies_group_commit = copy.group_commit

    def _fitting(self, repairing: _Repairing, found: BodyReply) -> tuple[int, bytes] | None:
        """Return the offset and bytes that replace the damaged ones, or None if the reply is wrong or too short."""
        reference = repairing.reference
        if reference is not None:
            try:
                batch = read_span(found.start, reader_of(found.data), (reference.start, reference.length))
            except BodyDamaged:
                return None
            if google_crc32c.value(batch) != reference.crc32c:
                return None
        own = self._location(repairing.index)
        if own is None:
            return found.start, found.data
        if SPARSE_START in (own.start, found.start):
            return (found.start, found.data) if own.term == found.entry_term else None
        # Raft may still read the entry from here, so the copy must cover everything that was stored.
        cut = own.start - found.start
        data = found.data[cut : cut + own.length] if cut >= 0 else b""
        return (own.start, data) if len(data) == own.length and own.term == found.entry_term else None

    def _is_needed(self, index: int) -> bool:
        """Return whether Raft or the state needs the body. An unneeded body must never get a location again."""
        parts = self._parts
        return index > parts.log.base_index(parts.shard) or is_body_needed(parts.replica.view, index)

    def _location(self, index: int) -> Location | None:
        value = self._parts.store.get(location_key(self._parts.shard, index))
        return None if value is None else decode_location(value)

    # Serving

    def _answer(self, peer: str, term: int, index: int) -> None:
        now_ms = self._parts.now_ms()
        if self._rate.wait_ms(now_ms) > self._settings.retry_ms:
            # The requester will retry or ask another peer.
            return
        try:
            if index > self._parts.replica.applied_index:
                # Not known to be committed here, so the local entry may differ from the requested one.
                raise LookupError(index)
            body = self._parts.log.open_body(self._parts.shard, index)
            data = body.read(body.length)
            answer = BodyReply(index, body.term, body.start, data, found=len(data) > 0)
        except BodyDamaged, LookupError, ValueError:
            answer = BodyReply(index)
        self._rate.spend(len(answer.data), now_ms)
        self._send(peer, answer, urgent=False)

    def _send(self, peer: str, message: SnapshotMessage, *, urgent: bool) -> bool:
        parts = self._parts
        return parts.send(peer, Envelope(parts.shard, parts.member(), peer, parts.place.term, message), urgent)
