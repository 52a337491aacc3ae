"""Discards a replica that was removed from this node: its log, its state and its share of the segments.

- A replica is discarded only after the node is told of its removal. No quorum then depends on its data or promises.
- One record does it, like a snapshot's base record. Until that is durable the replica is unchanged, and the shard sends
  and handles no messages. Afterwards it has no entries, an empty state in a new generation and a new storage ID.
- Its remaining keys in the store are deleted like a state replaced by a snapshot. A crash before that is harmless.
"""

import logging

from tallymq.raftlog.snapshot.settings import Parts

LOG = logging.getLogger(__name__)


class Removal:
    """Replica removal for one shard. Driven by ticks and syncs."""

    def __init__(self, parts: Parts) -> None:
        self._parts = parts
        self.is_enabled = parts.is_removable
        self._group_commit = 0

    @property
    def is_due(self) -> bool:
        """Whether there is a replica to discard."""
        return self.is_enabled and self._parts.place.is_left_over

    @property
    def is_in_progress(self) -> bool:
        """Whether the reset record is appended but not yet durable."""
        return self._group_commit > 0

    def begin(self) -> None:
        """Append the reset record, unless the store is stalled: buffered writes belong to the old state."""
        if self._parts.replica.flush_writes():
            self._group_commit = self._parts.log.open_group_commit
            self._parts.place.discard_replica()

    def synced(self) -> bool:
        """Switch to the empty state once the record is durable. Return whether this call switched."""
        parts = self._parts
        if not self._group_commit or parts.log.synced_group_commit < self._group_commit:
            return False
        self._group_commit = 0
        parts.replica.switch(parts.log.shard_state(parts.shard).generation)
        parts.place.replica_discarded()
        # After a flush, recovery skips the old records and their segments can be deleted.
        parts.flushes.request()
        LOG.info(
            "discarded the replica of shard %d that was removed from this node",
            parts.shard,
            extra={"shard": parts.shard},
        )
        return True
