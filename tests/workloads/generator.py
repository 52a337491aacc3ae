"""Choose the next action of a client in a fault test, for both simulated and real clients.

The actions are executed by a script under virtual time (`tests/simulator`) or by a process that calls real nodes
(`producing.py`, `consuming.py`, `administering.py`). The checker then verifies the recorded history.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from enum import Enum, auto
from random import Random

from tests.workloads.history import Decision, TopicCall

RECENT_MAX = 20
"""A contradiction targets one of this many latest transactions, whose outcomes are still retained."""


class Work(Enum):
    """A producer's next action."""

    PUBLISH = auto()
    TRANSACT = auto()
    CONTRADICT = auto()
    """Send a late, possibly conflicting decision for an earlier transaction."""


class Fate(Enum):
    """What becomes of a transaction once it is prepared."""

    FORGOTTEN = auto()
    """The producer never decides it, so the service must send a check."""
    CONTESTED = auto()
    """Two callers send opposite decisions at the same time."""
    DECIDED = auto()


class Handling(Enum):
    """What a consumer does with a delivery."""

    LATE = auto()
    """It lets the lease expire, so the messages are redelivered."""
    SENT_BACK = auto()
    EXTENDED = auto()
    """It extends the lease and then acknowledges."""
    ACKNOWLEDGED = auto()


@dataclass(frozen=True)
class Mix:
    """The probability of each action. Each mapping sums to 1."""

    work: Mapping[Work, float]
    fates: Mapping[Fate, float]
    handlings: Mapping[Handling, float]
    topic_calls: Sequence[TopicCall]


SIMULATED = Mix(
    {Work.PUBLISH: 0.45, Work.TRANSACT: 0.5, Work.CONTRADICT: 0.05},
    # A script is sequential, so only another producer's contradiction can contest a decision.
    {Fate.FORGOTTEN: 0.15, Fate.DECIDED: 0.85},
    {Handling.LATE: 0.08, Handling.SENT_BACK: 0.06, Handling.EXTENDED: 0.06, Handling.ACKNOWLEDGED: 0.8},
    (TopicCall.CREATE, TopicCall.CREATE, TopicCall.DELETE, TopicCall.GET),
)
REAL = Mix(
    {Work.PUBLISH: 0.58, Work.TRANSACT: 0.4, Work.CONTRADICT: 0.02},
    {Fate.FORGOTTEN: 0.1, Fate.CONTESTED: 0.1, Fate.DECIDED: 0.8},
    # Fewer than in the simulator, because each expired lease costs real seconds.
    {Handling.LATE: 0.01, Handling.SENT_BACK: 0.02, Handling.EXTENDED: 0.02, Handling.ACKNOWLEDGED: 0.95},
    (TopicCall.CREATE, TopicCall.CREATE, TopicCall.DELETE, TopicCall.GET, TopicCall.GET),
)


class Steps:
    """Draws one client's actions from its random stream."""

    def __init__(self, mix: Mix, chance: Random) -> None:
        self._mix = mix
        self._chance = chance

    def work(self) -> Work:
        """Return a producer's next action."""
        return self._draw(self._mix.work)

    def fate(self) -> Fate:
        """Return what becomes of a transaction that was just prepared."""
        return self._draw(self._mix.fates)

    def contradicted[Transaction](self, transactions: Sequence[Transaction]) -> Transaction:
        """Pick one of the latest transactions. The sequence must not be empty."""
        return self._chance.choice(transactions[-RECENT_MAX:])

    def contradiction(self) -> Decision:
        """Pick a decision at random, regardless of any earlier one."""
        return self._chance.choice((Decision.COMMITTED, Decision.ROLLED_BACK))

    def handling(self) -> Handling:
        """Return what a consumer does with the delivery that it just got."""
        return self._draw(self._mix.handlings)

    def topic_call(self) -> tuple[TopicCall, int]:
        """Return an admin call, and the queue count to use if it creates a topic."""
        return self._chance.choice(self._mix.topic_calls), self._chance.choice((1, 2))

    def _draw[Step](self, shares: Mapping[Step, float]) -> Step:
        return self._chance.choices(list(shares), list(shares.values()))[0]
