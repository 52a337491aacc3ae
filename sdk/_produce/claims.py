"""Tracks the half messages that this process will decide explicitly, so that no check decides them first."""

from __future__ import annotations

import gc
import math
import weakref
from collections.abc import Iterable

COLLECT_EVERY_S = 30.0
"""The least time between two garbage collections for claims. A collection pauses the whole process."""


class Claim:
    """Held by the owner of an undecided half message. While it is alive, checks are answered UNKNOWN."""

    __slots__ = ("__weakref__",)


class Claims:
    """The live claims of one client, by transaction id."""

    def __init__(self) -> None:
        self._live: weakref.WeakValueDictionary[str, Claim] = weakref.WeakValueDictionary()
        self._collected_time = -math.inf

    def __contains__(self, identity: str) -> bool:
        return identity in self._live

    def add(self, identity: str, claim: Claim) -> None:
        """Keep checks from deciding a transaction for as long as the claim is alive."""
        self._live[identity] = claim

    def drop(self, identity: str) -> None:
        """Let checks decide a transaction, even if its claim is still alive."""
        self._live.pop(identity, None)

    def drop_unreachable(self, identities: Iterable[str], now_s: float) -> None:
        """Collect garbage if one of these transactions is claimed.

        A traceback often keeps a dropped claim in a reference cycle, and an idle program may never collect that.
        """
        if now_s - self._collected_time >= COLLECT_EVERY_S and any(each in self for each in identities):
            self._collected_time = now_s
            gc.collect()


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
