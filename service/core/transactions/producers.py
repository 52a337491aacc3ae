"""The directory of check sessions on all nodes, by producer group and principal.

A producer has sessions on several nodes, for failover. Checks use one session per instance, preferably a session on
this node. Sessions with capacity are kept in a ring, so that picking the next session needs no search.
"""

from collections import OrderedDict
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from typing import Protocol

from tallymq.proto.broker_logic.model import Check
from tallymq.service.core.bounded import Bounded
from tallymq.service.core.errors import clipped
from tallymq.service.core.produce.identities import producer_part
from tallymq.txn.model.commands import ANY_PRINCIPAL

INSTANCES_REMEMBERED_MAX = 100_000
WAITS_MAX = 10
"""An unanswered check keeps its slot for at most this many timeouts, even if its producer answers other checks."""
DESCRIPTION_BYTES_MAX = 160

CheckQueue = tuple[str, str]
"""Producer group and principal. The half batches of one check queue are answered by the same producers.

Sessions with `ANY_PRINCIPAL` are *shared*: they serve each check queue of their group that has no sessions of its own
principal."""
Place = tuple[int, int, int]
"""Shard, index and batch of a half batch."""


@dataclass(frozen=True)
class OpenCheck:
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
class CheckTimeout:
    """Decides how long a timed-out check keeps its slot.

    If the producer answers other checks, it is merely slow and more checks would add to its backlog, so the slot stays
    taken. If the producer answers nothing, the slot is freed at once, so that the producer's other transactions can be
    checked.
    """

    answers: int
    """The producer's count of answers when the current wait began."""
    waits: int = 0

    def lasts(self, answers: int) -> bool:
        """Return whether to wait for another timeout, given the producer's current count of answers."""
        is_slow, self.answers = answers > self.answers, answers
        self.waits += 1
        return is_slow and self.waits < WAITS_MAX


class AnySession(Protocol):
    """A local or remote check session."""

    check_queue: CheckQueue
    instance: int
    wants_records: bool
    is_poll: bool
    client: str
    node: str
    is_here: bool

    @property
    def has_capacity(self) -> bool:
        """Whether the session can take another check."""

    def ask(self, asked: OpenCheck, check: Check) -> bool:
        """Send a check. Returns False, and does nothing, if it cannot be sent now."""


def describe(session: AnySession) -> str:
    """Describe a producer for the transaction's timeline, in at most `DESCRIPTION_BYTES_MAX` bytes."""
    client = f" ({session.client})" if session.client else ""
    return clipped(f"instance {session.instance:016x} at {session.node}{client}", DESCRIPTION_BYTES_MAX)


class _Ring:
    """The sessions of one check queue."""

    def __init__(self) -> None:
        self.instances: dict[int, list[AnySession]] = {}
        self.opened_at = 0.0
        # An ordered set with O(1) removal: when a node disconnects, thousands of sessions go in one loop iteration.
        self._ready: OrderedDict[AnySession, None] = OrderedDict()

    def front(self, instance: int) -> AnySession | None:
        sessions = self.instances.get(instance)
        return sessions[0] if sessions else None

    def add(self, session: AnySession) -> None:
        sessions = self.instances.setdefault(session.instance, [])
        sessions.insert(0 if session.is_here else len(sessions), session)
        self.offer(sessions[0])

    def remove(self, session: AnySession) -> bool:
        """Remove a session. Return whether it was the last one of its instance."""
        sessions = self.instances[session.instance]
        sessions.remove(session)
        self._ready.pop(session, None)
        if sessions:
            self.offer(sessions[0])
            return False
        del self.instances[session.instance]
        return True

    def offer(self, session: AnySession) -> None:
        if session.has_capacity and self.front(session.instance) is session:
            self._ready.setdefault(session, None)

    def first_ready(self) -> AnySession | None:
        while self._ready:
            session = next(iter(self._ready))
            if session.has_capacity and self.front(session.instance) is session:
                return session
            del self._ready[session]
        return None

    def next_ready(self) -> AnySession | None:
        if (session := self.first_ready()) is not None:
            self._ready.move_to_end(session)
        return session


class Producers:
    """All sessions known to this node, and the checks in flight. The `on_*` callbacks report changes."""

    def __init__(self, now_s: Callable[[], float]) -> None:
        self._now_s = now_s
        self._rings: dict[CheckQueue, _Ring] = {}
        self._left_at = Bounded[int, float](INSTANCES_REMEMBERED_MAX)
        self._open: dict[Place, OpenCheck] = {}
        self._asked_at: dict[Place, AnySession] = {}
        self._missed: set[Place] = set()
        self.on_asked: Callable[[AnySession], None] = lambda session: None
        self.on_closed: Callable[[AnySession], None] = lambda session: None
        self.on_opened: Callable[[AnySession], None] = lambda session: None
        self.on_emptied: Callable[[CheckQueue], None] = lambda check_queue: None
        self.on_capacity: Callable[[CheckQueue], None] = lambda check_queue: None

    def check_queues(self) -> Iterable[CheckQueue]:
        """Return the check queues that have a session."""
        return list(self._rings)

    def has(self, check_queue: CheckQueue) -> bool:
        """Return whether a check queue has a session on any node."""
        return check_queue in self._rings or (check_queue[0], ANY_PRINCIPAL) in self._rings

    def is_shared(self, check_queue: CheckQueue) -> bool:
        """Return whether a check queue is served by shared sessions, because it has no sessions of its own."""
        return check_queue not in self._rings and (check_queue[0], ANY_PRINCIPAL) in self._rings

    def _serving(self, check_queue: CheckQueue) -> _Ring | None:
        return self._rings.get(check_queue) or self._rings.get((check_queue[0], ANY_PRINCIPAL))

    def instances(self, group: str) -> int:
        """Return how many instances of a group have a session, whatever their principal."""
        return sum(len(ring.instances) for check_queue, ring in self._rings.items() if check_queue[0] == group)

    def add(self, session: AnySession) -> None:
        """Register an opened session."""
        ring = self._rings.setdefault(session.check_queue, _Ring())
        if not session.is_poll:
            ring.opened_at = self._now_s()
        ring.add(session)
        self.on_opened(session)

    def remove(self, session: AnySession) -> None:
        """Unregister a closed session, and remember when its instance was last connected."""
        self.on_closed(session)
        ring = self._rings[session.check_queue]
        if ring.remove(session):
            self._left_at.put(session.instance, self._now_s())
        elif ring.instances[session.instance][0].has_capacity:
            # The instance's next session may have capacity where the closed one had none.
            self.on_capacity(session.check_queue)
        if not ring.instances:
            del self._rings[session.check_queue]
            self.on_emptied(session.check_queue)

    def sessions_of(self, session: AnySession) -> Sequence[AnySession]:
        """Return all sessions of an open session's instance. Checks use the first."""
        return self._rings[session.check_queue].instances[session.instance]

    def demote(self, session: AnySession) -> list[OpenCheck]:
        """Make a session the last choice among those of its instance. End its checks in flight, and return them."""
        sessions = self._rings[session.check_queue].instances[session.instance]
        sessions.remove(session)
        sessions.append(session)
        self.capacity_freed(sessions[0])
        ended = [self._open[place] for place, each in self._asked_at.items() if each is session]
        for asked in ended:
            self.done(asked)
        return ended

    def capacity_freed(self, session: AnySession) -> None:
        """Note that a session can take more checks."""
        ring = self._rings.get(session.check_queue)
        if ring is not None and session in ring.instances.get(session.instance, ()):
            ring.offer(session)
            self.on_capacity(session.check_queue)

    def own(self, check_queue: CheckQueue, instance: int) -> AnySession | None:
        """Return the session of the instance that prepared a half batch, preferably a local one."""
        ring = self._serving(check_queue)
        return None if ring is None else ring.front(instance) or ring.front(producer_part(instance))

    def has_capacity(self, check_queue: CheckQueue) -> bool:
        """Return whether `next_ready` would find a session, without using up that session's turn."""
        ring = self._serving(check_queue)
        return ring is not None and ring.first_ready() is not None

    def next_ready(self, check_queue: CheckQueue) -> AnySession | None:
        """Return the next session of a check queue that has capacity, round robin."""
        ring = self._serving(check_queue)
        return None if ring is None else ring.next_ready()

    def opened_ago_s(self, check_queue: CheckQueue) -> float:
        """Return the time since the newest session of a check queue was opened, not counting polls.

        The queue must have a session.
        """
        ring = self._serving(check_queue)
        assert ring is not None
        return self._now_s() - ring.opened_at

    def since_left_s(self, instance: int) -> float | None:
        """Return how long an instance has had no session on any node, or None if that is unknown."""
        if (left_at := self._left_at.get(instance)) is None:
            left_at = self._left_at.get(producer_part(instance))
        return None if left_at is None else self._now_s() - left_at

    def miss(self, place: Place) -> bool:
        """Return whether a check of this half batch is in flight. If so, remember that the next check was skipped.

        `done` reports the skipped check when the check in flight ends.
        """
        is_open = place in self._open
        if is_open:
            self._missed.add(place)
        return is_open

    def asked(self, session: AnySession, asked: OpenCheck) -> None:
        """Record a check as in flight."""
        self._open[asked.place] = asked
        self._asked_at[asked.place] = session
        self.on_asked(session)

    def done(self, asked: OpenCheck) -> bool:
        """End a check that was answered or timed out.

        Return whether another check of its batch was skipped meanwhile.
        """
        # A late answer may arrive when the next check is already in flight.
        if self._open.get(asked.place) is not asked:
            return False
        del self._open[asked.place]
        del self._asked_at[asked.place]
        was_missed = asked.place in self._missed
        self._missed.discard(asked.place)
        return was_missed
