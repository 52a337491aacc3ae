"""What the owner of a transaction asks of its guard."""

from typing import NamedTuple

from tallymq._base.settings import Settings


class Policy(NamedTuple):
    """The options of one guard."""

    intercepts: bool = True
    """False for the client's `guard=False`."""
    expects_rollbacks: bool = False
    """Whether a call may roll back before its first commit, and so needs a checkpoint at its start. With group commit,
    that costs a round trip for every message, so a worker sets this only once it has seen its handler roll back.
    """
    is_shared: bool = False
    """Whether the transaction holds the inbox rows of several messages. A real commit would mark them all as done, so
    whatever may cause a commit is refused, even with `guard=False`.
    """

    @classmethod
    def of(cls, settings: Settings) -> Policy:
        """Return what a client's settings ask for."""
        return cls(intercepts=settings.guard)

    @property
    def only_watches(self) -> bool:
        """Whether the application's commits and rollbacks are real."""
        return not self.intercepts and not self.is_shared
