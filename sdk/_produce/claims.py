"""Tracks the half messages that this process will decide explicitly, so that no check decides them first."""

from __future__ import annotations

import weakref


class Claim:
    """Held by the owner of an undecided half message. While it is alive, checks are answered UNKNOWN."""

    __slots__ = ("__weakref__",)


class Claims:
    """The live claims of one client, by transaction id."""

    def __init__(self) -> None:
        self._live: weakref.WeakValueDictionary[str, Claim] = weakref.WeakValueDictionary()

    def __contains__(self, identity: str) -> bool:
        return identity in self._live

    def add(self, identity: str, claim: Claim) -> None:
        """Keep checks from deciding a transaction for as long as the claim is alive."""
        self._live[identity] = claim

    def drop(self, identity: str) -> None:
        """Let checks decide a transaction, even if its claim is still alive."""
        self._live.pop(identity, None)


class Claimed:
    """Records ids as open while a claim is alive. It references the claim, so it must be dropped with its item."""

    def __init__(self, claims: Claims, claim: Claim) -> None:
        self._claims = claims
        self._claim = claim

    def add(self, identity: str, /) -> None:
        """Mark a transaction as open."""
        self._claims.add(identity, self._claim)

    def discard(self, identity: str, /) -> None:
        """Remove a transaction, if present."""
        self._claims.drop(identity)
