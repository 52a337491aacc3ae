"""Tracks the half messages that this process will decide explicitly, so that no check decides them first."""

import weakref


class Ownership:
    """A token that the owner of undecided half messages holds. Until it is released or dropped, checks get UNKNOWN."""

    __slots__ = ("__weakref__", "is_brief", "is_released")

    def __init__(self, *, is_brief: bool = False) -> None:
        self.is_brief = is_brief
        """Whether the database's COMMIT follows at once. Otherwise the program decides when it likes."""
        self.is_released = False
        """The owner sets this on its own thread. Unlike a call, an assignment cannot be interrupted by a signal, a
        gevent timeout or a cancellation. Dropping the ownership is not enough, since a traceback may still refer to it.
        """


class Ownerships:
    """The ownerships of one client."""

    def __init__(self) -> None:
        self.by_id: weakref.WeakValueDictionary[str, Ownership] = weakref.WeakValueDictionary()

    def __contains__(self, identity: str) -> bool:
        ownership = self.by_id.get(identity)
        return ownership is not None and not ownership.is_released

    @property
    def has_brief(self) -> bool:
        """Whether a database transaction is about to commit. Thread-safe."""
        ownerships = (each() for each in self.by_id.valuerefs())
        return any(each is not None and each.is_brief and not each.is_released for each in ownerships)


class OwnedIds:
    """Records transaction ids as open for as long as an ownership lasts.

    This object refers to the ownership, so it must be dropped once its item is done. Otherwise that would never end.
    """

    def __init__(self, ownerships: Ownerships, ownership: Ownership) -> None:
        self._ownerships = ownerships.by_id
        self._ownership = ownership

    def add(self, identity: str, /) -> None:
        """Mark a transaction as open."""
        self._ownerships[identity] = self._ownership

    def discard(self, identity: str, /) -> None:
        """Remove a transaction, if present."""
        self._ownerships.pop(identity, None)
