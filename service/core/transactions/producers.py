"""Who can be asked about transactions: every open session, on whichever node, by the group and principal it is of.

A process has a session at every node it reaches. For each instance one session is asked: one of this node if there is
one, else one of another. Those that may be asked more are kept in a ring, so that nobody is searched for.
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
"""So many times half a minute an answer that does not come takes room, whatever else its producer answers."""
WHO_BYTES_MAX = 160

Line = tuple[str, str]
"""Producer group and principal: whose half batches wait for the same producers."""
Place = tuple[int, int, int]
"""Shard, index and batch of a half batch."""


@dataclass(frozen=True)
class Asked:
    """A check under way: the half batch and the transactions it asks about."""

    shard: int
    index: int
    batch: int
    instance: int
    sequence: int
    bits: int

    @property
    def place(self) -> Place:
        """The half batch."""
        return self.shard, self.index, self.batch


@dataclass
class Patience:
    """How long a check takes room that is not answered in time.

    Longer if its producer answers others: such a one is slow, and would only have ever more to do. For one that says
    nothing at all it ends at once, for that must not keep all others of its transactions from being asked about.
    """

    answers: int
    """What the producer had answered when the wait began."""
    waits: int = 0

    def lasts(self, answers: int) -> bool:
        """Return whether to wait as long again, now that the producer has answered so many."""
        is_slow, self.answers = answers > self.answers, answers
        self.waits += 1
        return is_slow and self.waits < WAITS_MAX


class Party(Protocol):
    """A session that can be asked, here or on another node."""

    line: Line
    instance: int
    wants_records: bool
    client: str
    node: str
    is_here: bool

    @property
    def has_room(self) -> bool:
        """Whether it may be asked more: it answers, and takes what it is sent."""

    def ask(self, asked: Asked, check: Check) -> bool:
        """Send a check, whose number is filled in; False, and nothing happens, if it cannot be sent now."""


def who(party: Party) -> str:
    """Return how a producer that is asked, or has answered, is told of: at most 160 bytes."""
    client = f" ({party.client})" if party.client else ""
    return clipped(f"instance {party.instance:016x} at {party.node}{client}", WHO_BYTES_MAX)


class _Ring:
    """The sessions of one line."""

    def __init__(self) -> None:
        self.instances: dict[int, list[Party]] = {}
        self.opened_at = 0.0
        # In order, and each found at once: with a node thousands of them go in one turn of the loop.
        self._ready: OrderedDict[Party, None] = OrderedDict()

    def front(self, instance: int) -> Party | None:
        parties = self.instances.get(instance)
        return parties[0] if parties else None

    def add(self, party: Party) -> None:
        parties = self.instances.setdefault(party.instance, [])
        parties.insert(0 if party.is_here else len(parties), party)
        self.offer(parties[0])

    def remove(self, party: Party) -> bool:
        """Return whether that was its instance's last."""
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
    """All sessions that this node knows of. `on_opened` hears of a line somebody can be asked about again."""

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
        """Return every line that somebody can be asked about."""
        return list(self._rings)

    def has(self, line: Line) -> bool:
        """Return whether there is a session of a line, on whichever node."""
        return line in self._rings

    def instances(self, group: str) -> int:
        """Return how many instances of a group have a session, whatever their principal."""
        return sum(len(ring.instances) for line, ring in self._rings.items() if line[0] == group)

    def add(self, party: Party) -> None:
        """A session was opened."""
        ring = self._rings.setdefault(party.line, _Ring())
        ring.opened_at = self._now_s()
        ring.add(party)
        self.on_opened(party.line)

    def remove(self, party: Party) -> None:
        """A session was closed; when its instance was last seen is remembered."""
        ring = self._rings[party.line]
        if ring.remove(party):
            self._left_at[party.instance] = self._now_s()
            self._left_at.move_to_end(party.instance)
            if len(self._left_at) > INSTANCES_REMEMBERED_MAX:
                self._left_at.popitem(last=False)
        elif ring.instances[party.instance][0].has_room:
            # The session that is asked in its place may have room where it had none.
            self.on_room(party.line)
        if not ring.instances:
            del self._rings[party.line]
            self.on_emptied(party.line)

    def room_made(self, party: Party) -> None:
        """A session may be asked more."""
        ring = self._rings.get(party.line)
        if ring is not None and party in ring.instances.get(party.instance, ()):
            ring.offer(party)
            self.on_room(party.line)

    def own(self, line: Line, instance: int) -> Party | None:
        """Return the session of the instance that prepared something: of this node if it has one here."""
        ring = self._rings.get(line)
        return None if ring is None else ring.front(instance)

    def anybody(self, line: Line) -> Party | None:
        """Return a session of a line that may be asked more, each in its turn."""
        ring = self._rings.get(line)
        return None if ring is None else ring.next_ready()

    def opened_ago_s(self, line: Line) -> float:
        """Return how long ago the newest session of a line was opened; there must be one."""
        return self._now_s() - self._rings[line].opened_at

    def since_left_s(self, instance: int) -> float | None:
        """Return how long an instance has had no session anywhere, None if that is not remembered."""
        left_at = self._left_at.get(instance)
        return None if left_at is None else self._now_s() - left_at

    def miss(self, place: Place) -> bool:
        """Return whether a check about this half batch is open, and if so note that another was due: see `done`."""
        is_open = place in self._open
        if is_open:
            self._missed.add(place)
        return is_open

    def asked(self, asked: Asked) -> None:
        """A check was sent."""
        self._open[asked.place] = asked

    def done(self, asked: Asked) -> bool:
        """It was answered, or nobody waits for the answer any more; return whether another was missed."""
        # An answer may come after that, when the next check is under way.
        if self._open.get(asked.place) is not asked:
            return False
        del self._open[asked.place]
        was_missed = asked.place in self._missed
        self._missed.discard(asked.place)
        return was_missed
