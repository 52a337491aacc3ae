"""The directory of check sessions on all nodes, by producer group and principal.

A producer has a session on every node that it reaches. Checks use one session per instance, preferably a local one.
Sessions with capacity are kept in a ring, so that picking one needs no search.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Protocol

from tallymq.service.core.errors import clipped
from tallymq.service.core.transactions.model import Check

INSTANCES_REMEMBERED_MAX = 100_000
WAITS_MAX = 10
"""An unanswered check keeps its slot for at most this many timeouts, even if its producer answers other checks."""
WHO_BYTES_MAX = 160

Line = tuple[str, str]
"""Producer group and principal. The half batches of one check queue are answered by the same producers."""
Place = tuple[int, int, int]
"""Shard, index and batch of a half batch."""


@dataclass(frozen=True)
class Asked:
    """A check in flight: the half batch, and the bit set of the transactions asked about."""

    shard: int
    index: int
    batch: int
    instance: int
    sequence: int
    bits: int

    @property
    def place(self) -> Place:
        """The location of the half batch."""
        return self.shard, self.index, self.batch


@dataclass
class Patience:
    """Decides how long a timed-out check keeps its slot.

    If the producer answers other checks, it is merely slow and more checks would add to its backlog, so the slot stays
    taken. If it answers nothing, the slot is freed at once, so that its other transactions can be checked.
    """

    answers: int
    """The producer's count of answers when the current wait began."""
    waits: int = 0

    def lasts(self, answers: int) -> bool:
        """Return whether to wait for another timeout, given the producer's current count of answers."""
        is_slow, self.answers = answers > self.answers, answers
        self.waits += 1
        return is_slow and self.waits < WAITS_MAX


class Party(Protocol):
    """A local or remote check session."""

    line: Line
    instance: int
    wants_records: bool
    client: str
    node: str
    is_here: bool

    @property
    def has_room(self) -> bool:
        """Whether it can take another check."""

    def ask(self, asked: Asked, check: Check) -> bool:
        """Send a check. Returns False, and does nothing, if it cannot be sent now."""


def who(party: Party) -> str:
    """Describe a producer for the transaction's timeline, in at most `DESCRIPTION_BYTES_MAX` bytes."""
    client = f" ({party.client})" if party.client else ""
    return clipped(f"instance {party.instance:016x} at {party.node}{client}", WHO_BYTES_MAX)


class _Ring:
    """The sessions of one check queue."""

    def __init__(self) -> None:
        self.instances: dict[int, list[Party]] = {}
        self.opened_at = 0.0
        # An ordered set with O(1) removal: when a node disconnects, thousands of sessions go in one loop iteration.
        self._ready: OrderedDict[Party, None] = OrderedDict()

    def front(self, instance: int) -> Party | None:
        parties = self.instances.get(instance)
        return parties[0] if parties else None

    def add(self, party: Party) -> None:
        parties = self.instances.setdefault(party.instance, [])
        parties.insert(0 if party.is_here else len(parties), party)
        self.offer(parties[0])

    def remove(self, party: Party) -> bool:
        """Remove a session. Return whether it was the last one of its instance."""
        parties = self.instances[party.instance]
        parties.remove(party)
        self._ready.pop(party, None)
        if parties:
            self.offer(parties[0])
            return False
        del self.instances[party.instance]
        return True

    def offer(self, party: Party) -> None:
        if party.has_room and self.front(party.instance) is party:
            self._ready.setdefault(party, None)

    def next_ready(self) -> Party | None:
        while self._ready:
            party = next(iter(self._ready))
            if party.has_room and self.front(party.instance) is party:
                self._ready.move_to_end(party)
                return party
            del self._ready[party]
        return None


class Producers:
    """All sessions known to this node, and the checks in flight. The `on_*` callbacks report changes per queue."""

    def __init__(self, now_s: Callable[[], float]) -> None:
        self._now_s = now_s
        self._rings: dict[Line, _Ring] = {}
        self._left_at: OrderedDict[int, float] = OrderedDict()
        self._open: dict[Place, Asked] = {}
        self._missed: set[Place] = set()
        self.on_opened: Callable[[Line], None] = lambda line: None
        self.on_emptied: Callable[[Line], None] = lambda line: None
        self.on_room: Callable[[Line], None] = lambda line: None

    def lines(self) -> Iterable[Line]:
        """Return the check queues that have a session."""
        return list(self._rings)

    def has(self, line: Line) -> bool:
        """Return whether a check queue has a session on any node."""
        return line in self._rings

    def instances(self, group: str) -> int:
        """Return how many instances of a group have a session, whatever their principal."""
        return sum(len(ring.instances) for line, ring in self._rings.items() if line[0] == group)

    def add(self, party: Party) -> None:
        """Register an opened session."""
        ring = self._rings.setdefault(party.line, _Ring())
        ring.opened_at = self._now_s()
        ring.add(party)
        self.on_opened(party.line)

    def remove(self, party: Party) -> None:
        """Unregister a closed session, and remember when its instance was last connected."""
        ring = self._rings[party.line]
        if ring.remove(party):
            self._left_at[party.instance] = self._now_s()
            self._left_at.move_to_end(party.instance)
            if len(self._left_at) > INSTANCES_REMEMBERED_MAX:
                self._left_at.popitem(last=False)
        elif ring.instances[party.instance][0].has_room:
            # The instance's next session may have capacity where the closed one had none.
            self.on_room(party.line)
        if not ring.instances:
            del self._rings[party.line]
            self.on_emptied(party.line)

    def room_made(self, party: Party) -> None:
        """Note that a session can take more checks."""
        ring = self._rings.get(party.line)
        if ring is not None and party in ring.instances.get(party.instance, ()):
            ring.offer(party)
            self.on_room(party.line)

    def own(self, line: Line, instance: int) -> Party | None:
        """Return the session of the instance that prepared a half batch, preferably a local one."""
        ring = self._rings.get(line)
        return None if ring is None else ring.front(instance)

    def anybody(self, line: Line) -> Party | None:
        """Return the next session of a check queue that has capacity, round robin."""
        ring = self._rings.get(line)
        return None if ring is None else ring.next_ready()

    def opened_ago_s(self, line: Line) -> float:
        """Return the time since the newest session of a check queue was opened. The queue must have a session."""
        return self._now_s() - self._rings[line].opened_at

    def since_left_s(self, instance: int) -> float | None:
        """Return how long an instance has had no session on any node, or None if that is unknown."""
        left_at = self._left_at.get(instance)
        return None if left_at is None else self._now_s() - left_at

    def miss(self, place: Place) -> bool:
        """Return whether a check of this half batch is in flight. If so, remember that another was due; see `done`."""
        is_open = place in self._open
        if is_open:
            self._missed.add(place)
        return is_open

    def asked(self, asked: Asked) -> None:
        """Record a check as in flight."""
        self._open[asked.place] = asked

    def done(self, asked: Asked) -> bool:
        """End a check that was answered or timed out. Return whether another one became due meanwhile."""
        # A late answer may arrive when the next check is already in flight.
        if self._open.get(asked.place) is not asked:
            return False
        del self._open[asked.place]
        was_missed = asked.place in self._missed
        self._missed.discard(asked.place)
        return was_missed
