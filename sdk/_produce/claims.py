"""Tracks the half messages that this process will decide explicitly, so that no check decides them first."""

from __future__ import annotations

import weakref


class Claim:
    """A token that the owner of an undecided half message holds. While it is alive, checks are answered UNKNOWN."""

    __slots__ = ("__weakref__",)


Claims = weakref.WeakValueDictionary[str, Claim]
"""The live claims of one client, by transaction id."""


class Claimed:
    """Records transaction ids as open for as long as a claim is alive.

    This object refers to the claim, so it must be dropped once its item is done. Otherwise the claim would never end.
    """

    def __init__(self, claims: Claims, claim: Claim) -> None:
        self._claims = claims
        self._claim = claim

    def add(self, identity: str, /) -> None:
        """Mark a transaction as open."""
        self._claims[identity] = self._claim

    def discard(self, identity: str, /) -> None:
        """Remove a transaction, if present."""
        self._claims.pop(identity, None)
