"""Failed keys per lease. Later messages of a failed key must be skipped; the server delivers them again."""

from tallymq._consume.leases import Leased


class FailedKeys:
    """The keys whose message has failed, for one consumer and shard.

    The task that extends the shard's leases also expires these entries.

    A lease may hold several messages of a key, and some may arrive after the first has failed.
    """

    def __init__(self) -> None:
        self._failed: dict[tuple[int, int, int], tuple[int, float]] = {}

    def note(self, leased: Leased, key_hash: int, now_s: float) -> None:
        """Record that a message leaves its lease without an acknowledgement, and the key's later messages with it."""
        if not self.follows_failure(leased, key_hash):
            self._failed[leased.queue, leased.lease, key_hash] = (leased.offset, now_s)

    def follows_failure(self, leased: Leased, key_hash: int) -> bool:
        """Return whether an earlier message of the same key has failed in the same lease."""
        offset, _ = self._failed.get((leased.queue, leased.lease, key_hash), (leased.offset, 0.0))
        return offset < leased.offset

    def forget(self, until_s: float) -> None:
        """Forget failures before `until_s`, whose leases have ended."""
        while self._failed:
            first = next(iter(self._failed))
            if self._failed[first][1] >= until_s:
                return
            del self._failed[first]
