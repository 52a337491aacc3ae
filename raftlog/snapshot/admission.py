"""Admits a new replica only if it fits on the node's disk.

When a node joins or leaves, other nodes receive replicas too, and they drop their old ones only after those are placed
elsewhere. All shards share one log, so if it runs out of space no shard can write or be removed here.

- A transfer starts only if it fits beside the outstanding bytes of other transfers, with a margin for concurrent
  writes. Otherwise the sender retries later.
- A started transfer continues even while new messages are rejected. If the disk accepts only space-freeing commands for
  more than a moment, the transfer is aborted, because it retains log segments. It must then be admitted again, so it
  cannot loop.
- No quorum depends on a new replica. Replicas with state or a vote, and the metadata shard, never wait for space.

The margin is 5% of the disk or 16 times the replica's estimated size, whichever is less.
"""

import logging
from collections.abc import Callable

from tallymq.raftlog.errors import Accepts

LOG = logging.getLogger(__name__)

MARGIN_SHARE = 20
"""The margin is the disk size divided by this, or `MARGIN_REPLICAS` times the replica's size if that is less, so that a
small replica fits on a nearly full disk.
"""
MARGIN_REPLICAS = 16
FULL_MS_MAX = 5_000
"""How long a partial transfer survives while only space-freeing commands are accepted. A brief dip costs nothing."""
REFUSES_MS = 60_000
"""How long a replica counts as waiting after a rejection.

The sender retries after two election timeouts, or later if its slots are busy.
"""


class ReplicaAdmission:
    """Replica admission for one node.

    Args:
        taken: Returns which commands the disk still accepts, or None for all.
        free_bytes: Returns the space available to new replicas.
    """

    def __init__(
        self,
        taken: Callable[[], Accepts | None],
        free_bytes: Callable[[], int],
        disk_bytes: int,
        now_ms: Callable[[], int],
    ) -> None:
        self._taken, self._free_bytes, self._now_ms = taken, free_bytes, now_ms
        self._margin_bytes = disk_bytes // MARGIN_SHARE
        # Outstanding bytes of each shard's transfer.
        self._outstanding: dict[int, int] = {}
        self._had_space_ms = now_ms()
        self._refused_ms = self._had_space_ms - REFUSES_MS

    def admit(self, shard: int, size_bytes: int, *, has_begun: bool) -> bool:
        """Admit a transfer of about this size if it has started or fits, and reserve its space until `ended`."""
        if shard not in self._outstanding:
            left_bytes = self._free_bytes() - sum(self._outstanding.values()) - size_bytes
            fits = self._taken() is None and left_bytes >= min(self._margin_bytes, MARGIN_REPLICAS * size_bytes)
            if not (fits or has_begun):
                self._refused_ms = self._now_ms()
                return False
            self._outstanding[shard] = size_bytes
        return True

    @property
    def refuses(self) -> bool:
        """Whether a replica is waiting for space while its sender keeps retrying."""
        return self._now_ms() - self._refused_ms < REFUSES_MS

    def note_received(self, shard: int, size_bytes: int) -> None:
        """Record that this many bytes of a transfer have arrived."""
        self._outstanding[shard] = max(self._outstanding.get(shard, 0) - size_bytes, 0)

    def may_continue(self) -> bool:
        """Return whether started transfers may continue."""
        if self._taken() not in (None, Accepts.KNOWN):
            return False
        self._had_space_ms = self._now_ms()
        return True

    def may_keep(self, shard: int) -> bool:
        """Return whether a partial transfer may be kept. Call once a second."""
        if self.may_continue() or self._now_ms() - self._had_space_ms < FULL_MS_MAX:
            return True
        LOG.warning(
            "discarded a partial replica of shard %d for lack of space; the transfer restarts once it fits",
            shard,
            extra={"shard": shard},
        )
        return False

    def ended(self, shard: int) -> None:
        """Release the reservation of a shard whose transfer has ended."""
        self._outstanding.pop(shard, None)
