"""Which new copies of shards a node's disk takes: those that fit.

Where a node comes or goes the others get copies, too, and give theirs up only once somebody else has got them. All
shards share one log: if that finds no room, none of them can be written here any more, nor anything be given up.

Rule 1: a new copy begins where it fits beside what is still to come of others, and leaves room for what is written
meanwhile. Else its sender asks again later.
Rule 2: what has begun goes on, also where new messages are refused. Where only what frees room is taken for longer than
a moment it is given up, for it keeps files of the log. It begins again by rule 1: nothing comes in a circle.
Rule 3: nobody counts on a new copy. What has a state or a vote here, and the metadata, never wait for room.
"""

from __future__ import annotations

import logging
from collections.abc import Callable

from tallymq.raftlog.errors import Taken

LOG = logging.getLogger(__name__)

MARGIN_SHARE = 20
"""This part of the disk is left free, or so much as `MARGIN_COPIES` of what comes: little fits on a full disk, too."""
MARGIN_COPIES = 16
FULL_MS_MAX = 5_000
"""So long what came is kept where only what frees room is taken: a short dip is to cost nothing."""
REFUSES_MS = 60_000
"""So long after a refusal a copy counts as waiting. Its sender asks again after two election time-outs, or later, where
others have its slot."""


class Intake:
    """One node's. `taken()`: what its disk still takes, None for everything; `free_bytes()`: what copies may have."""

    def __init__(
        self,
        taken: Callable[[], Taken | None],
        free_bytes: Callable[[], int],
        disk_bytes: int,
        now_ms: Callable[[], int],
    ) -> None:
        self._taken, self._free_bytes, self._now_ms = taken, free_bytes, now_ms
        self._margin_bytes = disk_bytes // MARGIN_SHARE
        # What is still to come of each shard's copy.
        self._coming: dict[int, int] = {}
        self._had_room_ms = now_ms()
        self._refused_ms = self._had_room_ms - REFUSES_MS

    def may_come(self, shard: int, size_bytes: int, *, has_begun: bool) -> bool:
        """Whether a copy of about that size has begun, or fits. If so it has its room until it `ended`."""
        if shard not in self._coming:
            left_bytes = self._free_bytes() - sum(self._coming.values()) - size_bytes
            fits = self._taken() is None and left_bytes >= min(self._margin_bytes, MARGIN_COPIES * size_bytes)
            if not (fits or has_begun):
                self._refused_ms = self._now_ms()
                return False
            self._coming[shard] = size_bytes
        return True

    @property
    def refuses(self) -> bool:
        """Whether a copy waits for room: its sender asks again and again."""
        return self._now_ms() - self._refused_ms < REFUSES_MS

    def came(self, shard: int, size_bytes: int) -> None:
        """So much of a copy is here."""
        self._coming[shard] = max(self._coming.get(shard, 0) - size_bytes, 0)

    def may_go_on(self) -> bool:
        """Whether more is taken of what has begun."""
        if self._taken() not in (None, Taken.KNOWN):
            return False
        self._had_room_ms = self._now_ms()
        return True

    def may_stay(self, shard: int) -> bool:
        """Whether what came of it is kept; ask once a second."""
        if self.may_go_on() or self._now_ms() - self._had_room_ms < FULL_MS_MAX:
            return True
        LOG.warning("what came of a copy of shard %d is given up for want of room; it begins again once it fits", shard)
        return False

    def ended(self, shard: int) -> None:
        """Nothing of this shard's is on its way here any more."""
        self._coming.pop(shard, None)
