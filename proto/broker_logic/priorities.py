"""Chooses the priority that a group is served from next: the highest with messages, without starving the others."""

from collections.abc import Collection

from tallymq.proto.broker_logic.validation import RECORDS_MAX
from tallymq.txn.model.types import PRIORITIES

STARVATION_LIMIT = 8
"""A priority that is n below the highest with messages gets one message for every n times this many that pass it."""


class PriorityScheduler:
    """Deficit round robin for one group on one topic. It counts messages, so the size of leases does not matter."""

    def __init__(self) -> None:
        self._passed = [0] * PRIORITIES
        """For each priority, the more urgent messages that were delivered while it waited."""

    def choose(self, waiting: Collection[int]) -> tuple[int, int]:
        """Return which of the priorities that have messages is next, and the most messages to lease from it."""
        highest, *lower = sorted(waiting, reverse=True)
        for priority in lower:
            if due := self._passed[priority] // (STARVATION_LIMIT * (highest - priority)):
                return priority, due
        return highest, RECORDS_MAX

    def served(self, priority: int, count: int, waiting: Collection[int]) -> None:
        """Note that `count` messages of a priority were leased while the `waiting` priorities had messages."""
        for each in range(PRIORITIES):
            if each == priority or each not in waiting:
                self._passed[each] = 0
            elif each < priority:
                self._passed[each] += count
