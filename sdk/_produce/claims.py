"""Tracks the half messages that this process will decide explicitly, so that no check decides them first."""

from __future__ import annotations

import weakref


class Claim:
    """A token that the owner of undecided half messages holds. Until it is released or dropped, checks get UNKNOWN."""

    __slots__ = ("__weakref__", "is_brief", "is_released")

    def __init__(self, *, is_brief: bool = False) -> None:
        self.is_brief = is_brief
        """Whether the database's COMMIT follows at once. Otherwise the program holds the claim as long as it likes."""
        self.is_released = False
        """The owner sets this on its own thread. Unlike a call, an assignment cannot be interrupted by a signal, a
        gevent timeout or a cancellation. Dropping the claim is not enough, since a traceback may still refer to it.
        """


class Claims:
    """The claims of one client."""

    def __init__(self) -> None:
        self.by_id: weakref.WeakValueDictionary[str, Claim] = weakref.WeakValueDictionary()

    def __contains__(self, identity: str) -> bool:
        claim = self.by_id.get(identity)
        return claim is not None and not claim.is_released

    @property
    def has_brief(self) -> bool:
        """Whether a database transaction is about to commit. Thread-safe."""
        claims = (each() for each in self.by_id.valuerefs())
        return any(each is not None and each.is_brief and not each.is_released for each in claims)


class Claimed:
    """Records transaction ids as open for as long as a claim is held.

    This object refers to the claim, so it must be dropped once its item is done. Otherwise the claim would never end.
    """

    def __init__(self, claims: Claims, claim: Claim) -> None:
        self._claims = claims.by_id
        self._claim = claim

    def add(self, identity: str, /) -> None:
        """Mark a transaction as open."""
        self._claims[identity] = self._claim

    def discard(self, identity: str, /) -> None:
        """Remove a transaction, if present."""
        self._claims.pop(identity, None)
