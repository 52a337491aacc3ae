"""Tracks the half messages that this process will decide explicitly, so that no check decides them first."""

from __future__ import annotations

import weakref


class Claim:
    """Held by the owner of an undecided half message. While it is alive, checks are answered UNKNOWN."""

    __slots__ = ("__weakref__",)


Claims = weakref.WeakValueDictionary[str, Claim]
"""The live claims of one client, by transaction id."""


class Claimed:
    """Records ids as open while a claim is alive. It references the claim, so it must be dropped with its item."""

    def __init__(self, claims: Claims, claim: Claim) -> None:
        self._claims = claims
        self._claim = claim

    def add(self, identity: str, /) -> None:
        """Mark a transaction as open."""
        self._claims[identity] = self._claim

    def discard(self, identity: str, /) -> None:
        """Remove a transaction, if present."""
        self._claims.pop(identity, None)
