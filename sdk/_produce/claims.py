"""Halves that somebody in this process will decide by hand: while that is so, no check decides."""

from __future__ import annotations

import weakref


class Claim:
    """Held by whoever will decide a half by hand. While it exists no check decides: UNKNOWN is the answer."""

    __slots__ = ("__weakref__",)


class Claimed:
    """Notes ids as open for as long as their claim exists. Holds the claim itself, so it is dropped with the item."""

    def __init__(self, claims: weakref.WeakValueDictionary[str, Claim], claim: Claim) -> None:
        self._claims = claims
        self._claim = claim

    def add(self, identity: str, /) -> None:
        """It is open from now on."""
        self._claims[identity] = self._claim

    def discard(self, identity: str, /) -> None:
        """It is not, or never was."""
        self._claims.pop(identity, None)
