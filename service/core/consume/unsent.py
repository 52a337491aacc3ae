"""Messages that were leased, or are about to be, and that no consumer's connection has taken: how much a node holds.

Each subscription may have some megabytes of them, and a node thousands of subscriptions. Consumers that hang, or read
nothing on purpose, would fill its memory together, whatever each of them may have.

Rule 1: while it is much, whoever has something of it is given no more, and the others are given little at a time.
Rule 2: while it is much, whoever has taken nothing for `STALLED_S` is sent away.
"""

from __future__ import annotations

UNSENT_BYTES_MAX = 128 << 20
"""Of one node, for all consumers."""
LITTLE_BYTES = 64 << 10
STALLED_S = 30.0
"""The lease of what it was given has ended by then, unless it asked for a longer one."""


class Unsent:
    """Of one node."""

    def __init__(self, bytes_max: int = UNSENT_BYTES_MAX) -> None:
        self._bytes_max = bytes_max
        self._bytes = 0

    @property
    def is_much(self) -> bool:
        """Whether the node should hold no more."""
        return self._bytes >= self._bytes_max

    def add(self, size: int) -> None:
        """Count bytes that are leased; a negative number: that are not held any more."""
        self._bytes += size
