"""What the clients of a cluster under faults do next, simulated ones and real ones alike.

The generator draws, the checker judges. Between them stands whoever carries a step out: a script under virtual time
(`tests/simulator`), or a process that calls real nodes (`producing.py`, `consuming.py`, `administering.py`).
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from enum import Enum, auto
from random import Random
from typing import TypeVar

from tests.workloads.history import Decision, TopicCall

Step = TypeVar("Step")
Transaction = TypeVar("Transaction")

RECENT_MAX = 20
"""A contradiction is about one of so many transactions, the latest: what became of these is still known."""


class Work(Enum):
    """What a producer begins."""

    PUBLISH = auto()
    TRANSACT = auto()
    CONTRADICT = auto()
    """Say late, or wrongly, what has been decided already."""


class Fate(Enum):
    """What becomes of a transaction once it is prepared."""

    FORGOTTEN = auto()
    """Nobody decides it, so the service must ask."""
    CONTESTED = auto()
    """Two callers want opposite things at once."""
    DECIDED = auto()


class Handling(Enum):
    """What a consumer does with a delivery."""

    LATE = auto()
    """It lets the lease end, so the messages come again."""
    SENT_BACK = auto()
    EXTENDED = auto()
    """It asks for more time, and then acknowledges."""
    ACKNOWLEDGED = auto()


@dataclass(frozen=True)
class Mix:
    """The share of each step; those of one kind are 1 together."""

    work: Mapping[Work, float]
    fates: Mapping[Fate, float]
    handlings: Mapping[Handling, float]
    topic_calls: Sequence[TopicCall]


SIMULATED = Mix(
    {Work.PUBLISH: 0.45, Work.TRANSACT: 0.5, Work.CONTRADICT: 0.05},
    # A script does one thing at a time: what contests a decision there is the contradiction of another producer.
    {Fate.FORGOTTEN: 0.15, Fate.DECIDED: 0.85},
    {Handling.LATE: 0.08, Handling.SENT_BACK: 0.06, Handling.EXTENDED: 0.06, Handling.ACKNOWLEDGED: 0.8},
    (TopicCall.CREATE, TopicCall.CREATE, TopicCall.DELETE, TopicCall.GET),
)
REAL = Mix(
    {Work.PUBLISH: 0.58, Work.TRANSACT: 0.4, Work.CONTRADICT: 0.02},
    {Fate.FORGOTTEN: 0.1, Fate.CONTESTED: 0.1, Fate.DECIDED: 0.8},
    # Fewer than simulated: each lease that ends is waited for in real seconds.
    {Handling.LATE: 0.01, Handling.SENT_BACK: 0.02, Handling.EXTENDED: 0.02, Handling.ACKNOWLEDGED: 0.95},
    (TopicCall.CREATE, TopicCall.CREATE, TopicCall.DELETE, TopicCall.GET, TopicCall.GET),
)


class Steps:
    """Draws the steps of one client from that client's stream of chance."""

    def __init__(self, mix: Mix, chance: Random) -> None:
        self._mix = mix
        self._chance = chance

    def work(self) -> Work:
        """Return what a producer begins next."""
        return self._draw(self._mix.work)

    def fate(self) -> Fate:
        """Return what becomes of a transaction that was just prepared."""
        return self._draw(self._mix.fates)

    def contradicted(self, transactions: Sequence[Transaction]) -> Transaction:
        """Return one of the latest of these, of which there is at least one."""
        return self._chance.choice(transactions[-RECENT_MAX:])

    def contradiction(self) -> Decision:
        """Return what is said of it, whatever was said before."""
        return self._chance.choice((Decision.COMMITTED, Decision.ROLLED_BACK))

    def handling(self) -> Handling:
        """Return what a consumer does with the delivery that it just got."""
        return self._draw(self._mix.handlings)

    def topic_call(self) -> tuple[TopicCall, int]:
        """Return what an operator does about a topic, and how many queues it is to have if it is made."""
        return self._chance.choice(self._mix.topic_calls), self._chance.choice((1, 2))

    def _draw(self, shares: Mapping[Step, float]) -> Step:
        return self._chance.choices(list(shares), list(shares.values()))[0]
