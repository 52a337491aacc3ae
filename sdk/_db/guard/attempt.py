"""Decides from the rollbacks of a handler or a task whether its attempt counts, fails, or runs again."""

import logging

from tallymq._base.call_sites import CallSite
from tallymq._db import errors
from tallymq._db.guard.history import Loss
from tallymq._db.guard.policy import Policy

_DUPLICATE = (
    "%s:%d rolls back all of a handler's work because a key exists already, and the message counts as done. If that "
    "does not mean that the work was done before, let the error propagate out of the handler"
)


class Attempt:
    """What the owner learns from the calls of one transaction."""

    def __init__(self, policy: Policy) -> None:
        self._could_expect_rollbacks = policy.intercepts and not policy.expects_rollbacks
        self.has_given_up = False
        """Whether a call has rolled back its work and returned normally. The attempt must fail, and be retried."""
        self.cannot_share = False
        """Whether the handler has done something that requires a separate transaction for each message."""
        self.lacked_checkpoint = False
        """Whether a rollback had no checkpoint to return to."""
        self.duplicates: set[str] = set()
        """The duplicate-key errors after which a call has rolled back all its work and returned normally."""
        self._duplicate_site: CallSite | None = None

    def note_no_effect(self, loss: Loss, *, needs_effect: bool) -> None:
        """Record a call that has returned normally after it rolled back its work."""
        if loss.cause is not None and errors.is_duplicate(loss.cause) and not needs_effect:
            self.duplicates.add(str(errors.original(loss.cause)))
            self._duplicate_site = loss.site
        else:
            self.has_given_up = True

    def needs_repeat(self, earlier_duplicates: set[str]) -> bool:
        """Return whether to run the calls again at once, with `expects_rollbacks`.

        They run again if a call rolled back when it had no checkpoint to return to. They also run again after a
        duplicate-key error that the previous run did not meet. Only a key that is taken in both runs shows that the
        work was done before. A key that is taken once may mean that the call lost a race for it.
        """
        lacked_checkpoint = self.lacked_checkpoint and self._could_expect_rollbacks
        return not self.has_given_up and (lacked_checkpoint or not self.duplicates <= earlier_duplicates)

    def report(self) -> None:
        """Warn if a message is about to count as done only because of a duplicate key."""
        if self._duplicate_site is not None:
            self._duplicate_site.log_once(logging.WARNING, _DUPLICATE)
