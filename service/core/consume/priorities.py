"""Lets the dispatchers of a group on a priority topic lease in the order of their priorities."""

from functools import lru_cache
from typing import Protocol
from weakref import WeakValueDictionary

from tallymq.proto.broker_logic.priorities import PriorityScheduler
from tallymq.txn.model.types import PRIORITIES

SCHEDULERS_MAX = 4_096
"""How many priority schedulers are cached beyond the life of their gates.

A group that fetches has no dispatchers, and so no gate, between its calls.
"""


class Gated(Protocol):
    """A queue dispatcher, as its gate sees it."""

    queue: int

    @property
    def is_candidate(self) -> bool:
        """Whether its queue is led here and may have messages."""

    def has_messages(self) -> bool:
        """Return whether its queue has messages. If not, it is no candidate until it is notified."""

    def wake(self) -> None:
        """Look for messages to lease."""


class PriorityGate:
    """The dispatchers of one group and topic on this node. Only the dispatchers of the chosen priority may lease."""

    def __init__(self, scheduler: PriorityScheduler) -> None:
        self.dispatchers: dict[Gated, None] = {}
        self.records_max = 0
        """The limit for the lease that was admitted last."""
        self._scheduler = scheduler

    def admit(self, dispatcher: Gated) -> bool:
        """Return whether a dispatcher has messages and is next in turn. If not, wake the dispatchers that are next."""
        chosen = self._choose()
        if dispatcher in chosen:
            return True
        for each in chosen:
            each.wake()
        return False

    def served(self, dispatcher: Gated, count: int) -> None:
        """Note the result of a lease."""
        if count:
            self._scheduler.served(dispatcher.queue % PRIORITIES, count, self._candidates())

    def resume(self) -> None:
        """Wake the dispatchers that are next in turn. Call this when a dispatcher has stopped leasing."""
        for each in self._choose():
            each.wake()

    def _choose(self) -> list[Gated]:
        candidates = self._candidates()
        while candidates:
            priority, self.records_max = self._scheduler.choose(candidates)
            if chosen := [each for each in candidates.pop(priority) if each.has_messages()]:
                return chosen
        return []

    def _candidates(self) -> dict[int, list[Gated]]:
        found: dict[int, list[Gated]] = {}
        for each in self.dispatchers:
            if each.is_candidate:
                found.setdefault(each.queue % PRIORITIES, []).append(each)
        return found


class PriorityGates:
    """The gates of one node."""

    def __init__(self) -> None:
        self._gates = WeakValueDictionary[tuple[int, str], PriorityGate]()
        self._scheduler = lru_cache(SCHEDULERS_MAX)(lambda _topic_id, _group: PriorityScheduler())

    def of(self, topic_id: int, group: str) -> PriorityGate:
        """Return the gate of a group on a topic. It lives as long as its dispatchers."""
        return self._gates.setdefault((topic_id, group), PriorityGate(self._scheduler(topic_id, group)))
