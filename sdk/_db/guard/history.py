"""Judges whether the application's own rollbacks have undone more than it can have meant.

The application's commits and rollbacks divide its work into units. A message is said to *report* the change that it
tells its consumers about, and the two must commit together. Which change that is can only be guessed from the order of
statements, so a rollback that may separate the two only logs a warning.
"""

import logging
import sys
from dataclasses import dataclass
from typing import NamedTuple

from tallymq._base.call_sites import CallSite, call_site
from tallymq._db import errors
from tallymq._db.guard.checkpoints import Checkpoints
from tallymq._db.guard.control import WRITES, Kind, Part

_WITHDRAWS_REPORT = (
    "%s:%d rolls back messages, but the changes from before the last commit stay. If one of the messages reports those "
    "changes, publish it before that commit"
)
_UNDOES_REPORTED = (
    "%s:%d rolls back changes, but the messages from before the last commit are sent. If one of them reports those "
    "changes, publish it after them"
)
_UNDOES_CALL = (
    "%s:%d rolls back a query that calls a function, or a COPY. If that was meant to change data, commit first"
)


@dataclass(slots=True)
class _Unit:
    """What the application has done since its last commit or rollback."""

    has_writes: bool = False
    may_have_writes: bool = False
    has_messages: bool = False
    begins_with_message: bool = False
    error: BaseException | None = None


class Loss(NamedTuple):
    """A rollback that has undone changes, or has followed an error."""

    site: CallSite
    cause: BaseException | None
    is_transient: bool
    """Whether the cause is a conflict or a timeout, so that a retry may succeed."""


class History:
    """The changes, messages, commits and rollbacks of one block, or of one call of a handler."""

    def __init__(self, checkpoints: Checkpoints, *, is_of_call: bool) -> None:
        self.is_of_call = is_of_call
        self._checkpoints = checkpoints
        self._unit = _Unit()
        self._writes_first: bool | None = None
        """Whether a change came before the first message. None until there is a change or a message."""
        self._has_kept_work = False
        self._has_kept_messages = False
        self._has_unreported_work = False
        """Whether the last commit that kept any work kept no message."""
        self.write_count = 0
        self.has_committed = False
        self.has_rolled_back = False
        self.is_idle = False
        """Whether the application has committed, and no statement has followed its last commit or rollback. If so, the
        application believes that no transaction is open.
        """
        self.loss: Loss | None = None
        """The first transient loss, or else the last loss."""

    @property
    def _has_certain_changes(self) -> bool:
        return self._unit.has_writes or self._checkpoints.has_unflushed

    @property
    def has_certain_work(self) -> bool:
        """Whether changes or messages have certainly followed the last commit or rollback."""
        return self._has_certain_changes or self._unit.has_messages

    @property
    def has_uncommitted_work(self) -> bool:
        """Whether changes or messages may have followed the last commit or rollback."""
        return self._unit.may_have_writes or self.has_certain_work

    @property
    def are_changes_committed(self) -> bool:
        """Whether the application has committed, and has changed nothing since."""
        return self.has_committed and not (self._unit.may_have_writes or self._checkpoints.has_unflushed)

    @property
    def has_error(self) -> bool:
        """Whether a statement has failed since the last commit or rollback."""
        return self._unit.error is not None

    def ran(self, part: Part) -> None:
        """Record a statement, before its outcome is known."""
        if part.kind not in WRITES:
            return
        self._unit.has_writes |= part.kind is not Kind.MAY_WRITE
        self._unit.may_have_writes = True
        self.write_count += 1
        if self._writes_first is None:
            self._writes_first = True

    def failed(self, error: BaseException) -> None:
        """Record the driver's error for a statement."""
        self._unit.error = error

    def published(self) -> None:
        """Record a message."""
        if not self.has_uncommitted_work:
            self._writes_first = bool(self._writes_first)
            self._unit.begins_with_message = True
        self._unit.has_messages = True

    def committed(self) -> None:
        """Record a commit."""
        if self.has_uncommitted_work:
            self._has_kept_work = True
            self._has_kept_messages |= self._unit.has_messages
            self._has_unreported_work = not self._unit.has_messages
        self.has_committed = True
        self.is_idle = True
        self._unit = _Unit()

    def would_lose_work(self, *, counts_possible_writes: bool) -> bool:
        """Return whether a real rollback would now lose work, and not merely end a read."""
        has_work = self.has_uncommitted_work if counts_possible_writes else self.has_certain_work
        # A call's transaction begins with its inbox rows.
        return has_work or self.has_committed or self.is_of_call

    def rolls_back(self) -> None:
        """Record a rollback, before it runs."""
        causes = [each for each in (sys.exception(), self._unit.error) if each is not None]
        has_met_conflict = self.loss is not None and self.loss.is_transient
        if not has_met_conflict and (causes or self._has_certain_changes):
            transient = [each for each in causes if errors.is_transient(each)]
            cause = next(iter(transient + causes), None)
            self.loss = Loss(call_site(), cause, is_transient=bool(transient))
        if warning := self._warning(is_forced=bool(causes)):
            call_site().log_once(logging.WARNING, warning)
        self.has_rolled_back = True
        self.is_idle = self.has_committed
        self._unit = _Unit()

    def _warning(self, *, is_forced: bool) -> str:
        """Return what a rollback may undo by mistake, or ""."""
        if self._unit.has_messages:
            # An example is "debit, commit, publish, roll back".
            follows_change = self._unit.begins_with_message and self._has_kept_work and self._writes_first
            return _WITHDRAWS_REPORT if follows_change or (is_forced and self._has_unreported_work) else ""
        if self._has_certain_changes:
            # An example is "publish, commit, debit, roll back".
            return _UNDOES_REPORTED if self._has_kept_messages else ""
        return _UNDOES_CALL if self._unit.may_have_writes else ""

    @property
    def total_loss(self) -> Loss | None:
        """After a call has returned, its loss if it has kept no work. A transient loss always counts."""
        if self.loss is None or self.loss.is_transient:
            return self.loss
        return None if self._has_kept_work or self.has_uncommitted_work else self.loss
