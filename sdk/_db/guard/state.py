"""Whether a guarded transaction may still commit, and if not, why. The package's docstring draws the transitions."""

import enum
import functools
from collections.abc import Callable

from tallymq._db.guard.undone import cannot_imitate, early_end

Refusal = Callable[[], Exception]
"""Creates an error. A stored error would keep its traceback, and with it the connection."""


class Status(enum.Enum):
    """The state of a guarded transaction."""

    INTACT = enum.auto()
    """The transaction holds the client's rows, and all the work that the application counts on."""
    ROLLED_BACK = enum.auto()
    """A real rollback has undone everything, including the client's rows. The application may go on, but no message may
    be sent or count as handled.
    """
    DOOMED = enum.auto()
    """The transaction must not commit, because its work is not what the application counts on."""
    LOST = enum.auto()
    """The transaction is both rolled back and doomed."""


class State:
    """The status of one transaction, and what is known about an early end."""

    def __init__(self) -> None:
        self.status = Status.INTACT
        self.refusal: Refusal | None = None
        """The first refusal, which every later statement and the owner get too."""
        self.refusal_until_rollback: Refusal | None = None
        """Set while the application must roll back before it commits or returns from its call."""
        self.has_ended = False
        """Whether the transaction was seen to be over, by a commit or by a rollback."""
        self.has_called_procedure = False
        """Whether a stored procedure has run that can commit out of the guard's reach."""

    @property
    def is_rolled_back(self) -> bool:
        """Whether the rows that the client wrote at the start of the transaction are gone."""
        return self.status in (Status.ROLLED_BACK, Status.LOST)

    @property
    def is_doomed(self) -> bool:
        """Whether the transaction must not commit."""
        return self.status in (Status.DOOMED, Status.LOST)

    def rolled_back(self, *, undoes_commit: bool) -> None:
        """Record a real rollback that loses work."""
        self.status = Status.LOST if undoes_commit or self.is_doomed else Status.ROLLED_BACK

    def doom(self) -> None:
        """Forbid the transaction to commit."""
        self.status = Status.LOST if self.is_rolled_back else Status.DOOMED

    def refuse_with(self, refusal: Refusal) -> Exception:
        """Doom the transaction, and return the error to raise.

        A program that catches the error may repeat its work, which a commit would then apply twice.
        """
        self.doom()
        self.refusal = self.refusal or refusal
        return refusal()

    def refuse(self, what: str) -> Exception:
        """Refuse an attempt to end the transaction early."""
        return self.refuse_with(functools.partial(early_end, what))

    def refuse_imitation(self, what: str) -> Exception:
        """Refuse a commit that a checkpoint cannot stand in for."""
        return self.refuse_with(functools.partial(cannot_imitate, what))

    def require_no_rollback_due(self) -> None:
        """Raise `refusal_until_rollback` if it is set."""
        if self.refusal_until_rollback is not None:
            raise self.refuse_with(self.refusal_until_rollback)
