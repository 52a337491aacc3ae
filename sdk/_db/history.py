"""Judges whether the application's own rollbacks have undone more than it can have meant.

These judgements only ever make a transaction fail or warn. They never decide which messages are sent.
"""

from __future__ import annotations

import re
import sys
from dataclasses import dataclass

from tallymq._db import errors
from tallymq._db.checkpoints import Checkpoints

_QUERY = re.compile(r"\s*(?:SELECT|SHOW)\b", re.IGNORECASE)


@dataclass(slots=True)
class _Uncommitted:
    """What the application has done since its last commit or rollback."""

    has_changes: bool = False
    has_messages: bool = False
    reports_earlier_work: bool = False
    """Whether a message is about the changes before the commit, as in "write, commit, publish"."""
    error: BaseException | None = None


class History:
    """The changes, messages, commits and rollbacks of one block, or of one call of a handler."""

    def __init__(self, checkpoints: Checkpoints) -> None:
        self._checkpoints = checkpoints
        self._uncommitted = _Uncommitted()
        self._writes_first: bool | None = None
        """Whether a change came before the first message. None until there is either."""
        self._has_kept_work = self._has_lost_work = self._has_met_conflict = False
        self._has_recent_changes = False
        self.has_committed = self.has_rolled_back = False
        self.cause: BaseException | None = None
        """The error that the last rollback answered."""

    @property
    def _has_changes(self) -> bool:
        return self._uncommitted.has_changes or self._checkpoints.has_unflushed

    @property
    def has_uncommitted_work(self) -> bool:
        """Whether changes or messages have followed the last commit or rollback."""
        return self._has_changes or self._uncommitted.has_messages

    @property
    def reports_earlier_work(self) -> bool:
        """Whether a rollback now would withdraw the message of a change that stays."""
        return self._uncommitted.reports_earlier_work

    def ran(self, sql: object) -> None:
        """Record a statement."""
        if not _QUERY.match(sql[:64].decode(errors="replace") if isinstance(sql, bytes) else str(sql)):
            self.changed()

    def changed(self) -> None:
        """Record a change."""
        self._uncommitted.has_changes = self._has_recent_changes = True
        if self._writes_first is None:
            self._writes_first = True

    def take_recent_changes(self) -> bool:
        """Return whether changes were made since the last call of this."""
        found, self._has_recent_changes = self._has_recent_changes, False
        return found or self._checkpoints.has_unflushed

    def failed(self, error: BaseException) -> None:
        """Record the driver's error for a statement."""
        self._uncommitted.error = error

    def published(self) -> None:
        """Record a message."""
        if not self.has_uncommitted_work:
            self._writes_first = bool(self._writes_first)
            self._uncommitted.reports_earlier_work = self._has_kept_work and self._writes_first
        self._uncommitted.has_messages = True

    def committed(self) -> None:
        """Record a commit."""
        self._has_kept_work |= self.has_uncommitted_work
        self.has_committed, self._uncommitted = True, _Uncommitted()

    def rolls_back(self) -> None:
        """Record a rollback, before it runs."""
        causes = [each for each in (sys.exception(), self._uncommitted.error) if each is not None]
        if not self._has_met_conflict and (causes or self._has_changes):
            transient = [each for each in causes if errors.is_transient(each)]
            self.cause = next(iter(transient + causes), None)
            self._has_lost_work, self._has_met_conflict = True, bool(transient)
        self.has_rolled_back, self._uncommitted = True, _Uncommitted()

    def has_given_up(self, *, needs_effect: bool) -> bool:
        """After a call has returned: whether it had rolled back for a reason that calls for another attempt."""
        if not self._has_lost_work or self._has_met_conflict:
            return self._has_met_conflict
        # A constraint violation is the usual way to find that there is nothing to do.
        is_duplicate = not needs_effect and self.cause is not None and errors.is_violation(self.cause)
        return not (is_duplicate or self._has_kept_work or self.has_uncommitted_work)
