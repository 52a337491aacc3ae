"""Gives up the copy of a shard that was taken away from this node: its log, its state, and what they hold of the files.

Rule 1: only who was told that it is out does so: then a majority does without all that this node has and had said.
Rule 2: one record does it, as with a snapshot's base. Until it is durable the copy is what it was, and the shard says
and hears nothing; from then on it has no entry, an empty state of its own generation, and another memory.
Rule 3: what is left of the copy in the store is swept like what a snapshot took the place of. A crash may come between.
"""

from __future__ import annotations

import logging

from tallymq.raftlog.snapshot.settings import Parts

LOG = logging.getLogger(__name__)


class Removal:
    """One shard's. Driven by ticks and syncs, like its snapshots."""

    def __init__(self, parts: Parts) -> None:
        self._parts = parts
        self._round = 0

    @property
    def is_due(self) -> bool:
        """Whether there is a copy to be given up."""
        return self._parts.is_removable and self._parts.place.is_left_over

    @property
    def is_under_way(self) -> bool:
        """Whether the record that does it is on its way to the disk."""
        return self._round > 0

    def begin(self) -> None:
        """Append the record. Not while the store is stalled: what it did not take yet belongs to the old state."""
        if self._parts.replica.flush_writes():
            self._round = self._parts.log.round_open
            self._parts.place.give_up()

    def synced(self) -> bool:
        """Switch to the empty state once the record is durable; whether that has just come about."""
        parts = self._parts
        if not self._round or parts.log.round_synced < self._round:
            return False
        self._round = 0
        parts.replica.switch(parts.log.shard_state(parts.shard).generation)
        parts.place.given_up()
        # Then no start reads what lies before, and its files may go.
        parts.flushes.request()
        LOG.info("the copy of shard %d that was taken away from this node is given up", parts.shard)
        return True
