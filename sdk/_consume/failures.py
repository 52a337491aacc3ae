"""What failed of a key in a lease: messages that were delivered behind it are not to be handled, they come again."""

from __future__ import annotations

from tallymq._consume.leases import Leased


class Failures:
    """Of one consumer and one shard, for only who keeps the shard's leases knows when they have ended.

    A lease may hold several messages of a key, and some may arrive after the first has failed.
    """

    def __init__(self) -> None:
        self._failed: dict[tuple[int, int, int], tuple[int, float]] = {}

    def note(self, leased: Leased, key_hash: int, now_s: float) -> None:
        """This message goes back: the service takes what is behind it out of the lease."""
        self._failed.setdefault((leased.queue, leased.lease, key_hash), (leased.offset, now_s))

    def is_behind_one(self, leased: Leased, key_hash: int) -> bool:
        """Return whether a message of its key failed before it, in the same lease."""
        offset, _ = self._failed.get((leased.queue, leased.lease, key_hash), (leased.offset, 0.0))
        return offset < leased.offset

    def forget(self, until_s: float) -> None:
        """Forget what failed before then: its lease has ended."""
        while self._failed:
            first = next(iter(self._failed))
            if self._failed[first][1] >= until_s:
                return
            del self._failed[first]
