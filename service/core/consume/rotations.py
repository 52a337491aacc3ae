"""Where each group's next fetch begins, so that a backlog in one place does not starve the others.

A fetch takes what it can from the first queue or leader that has messages. One counter for all fetches would not do:
two groups that fetch alternately would each begin only at every second place.
"""

from collections import OrderedDict

ROTATIONS_MAX = 16_384
"""How many pairs of a group and a topic are remembered. The pair that was served longest ago begins at 0 again."""


class Rotations:
    """Round robin over the places of a topic, which are its queues or its leaders, for each group."""

    def __init__(self) -> None:
        self._next = OrderedDict[tuple[str, str], int]()

    def first(self, group: str, topic: str, count: int) -> int:
        """Return which of `count` places the group asks first."""
        return self._next.get((group, topic), 0) % count

    def served(self, group: str, topic: str, place: int) -> None:
        """Note that a place has given the group messages. The next fetch begins after it."""
        self._next[group, topic] = place + 1
        self._next.move_to_end((group, topic))
        if len(self._next) > ROTATIONS_MAX:
            self._next.popitem(last=False)
