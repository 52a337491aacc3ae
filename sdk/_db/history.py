"""Judges whether the application's own rollbacks have undone more than it can have meant.

The application's commits and rollbacks divide its work into units. A message is said to *report* the change that it
tells its consumers about, and the two must commit together. Which change that is can only be guessed from the order of
statements. So these judgements only ever make a transaction fail or run again. They never decide which messages are
sent.
"""

from __future__ import annotations

import logging
import sys
from dataclasses import dataclass

from tallymq._base.call_sites import CallSite, call_site
from tallymq._db import errors
from tallymq._db.checkpoints import Checkpoints
from tallymq._db.control import Kind, Part


@dataclass(slots=True)
class _Unit:
    """What the application has done since its last commit or rollback."""

    has_writes: bool = False
    has_messages: bool = False
    begins_with_message: bool = False
    error: BaseException | None = None


class History:
    """The changes, messages, commits and rollbacks of one block, or of one call of a handler."""

    def __init__(self, checkpoints: Checkpoints) -> None:
        self._checkpoints = checkpoints
        self._unit = _Unit()
        self._writes_first: bool | None = None
        """Whether a change came before the first message. None until there is a change or a message."""
        self._has_announcement = False
        """Whether a message was committed before any change that it could report. Its change may still follow."""
        self._has_kept_work = self._has_kept_messages = self._has_unreported_work = False
        self.has_lost_work = self._has_met_conflict = self._has_recent_changes = False
        self.has_committed = self.has_rolled_back = False
        self.cause: BaseException | None = None
        """The error that led to the last rollback."""
        self.rollback_site: CallSite | None = None

    @property
    def _has_changes(self) -> bool:
        return self._unit.has_writes or self._checkpoints.has_unflushed

    @property
    def has_uncommitted_work(self) -> bool:
        """Whether changes or messages have followed the last commit or rollback."""
        return self._has_changes or self._unit.has_messages

    @property
    def is_committed(self) -> bool:
        """Whether the application has committed all that it has done."""
        return self.has_committed and not self.has_uncommitted_work

    def ran(self, part: Part) -> None:
        """Record a statement, before its outcome is known."""
        if part.kind not in {Kind.WRITE, Kind.PROCEDURE}:
            return
        self._unit.has_writes = self._has_recent_changes = True
        if self._writes_first is None:
            self._writes_first = True

    def take_recent_changes(self) -> bool:
        """Return whether changes were made since the last call of this method."""
        found, self._has_recent_changes = self._has_recent_changes, False
        return found or self._checkpoints.has_unflushed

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
        unit = self._unit
        self._has_announcement |= unit.begins_with_message and not self._has_unreported_work
        if self.has_uncommitted_work:
            self._has_kept_work, self._has_unreported_work = True, not unit.has_messages
            self._has_kept_messages |= unit.has_messages
        self.has_committed, self._unit = True, _Unit()

    def rolls_back(self) -> bool:
        """Record a rollback, before it runs. Return whether it may separate a message from its change."""
        causes = [each for each in (sys.exception(), self._unit.error) if each is not None]
        if not self._has_met_conflict and (causes or self._has_changes):
            transient = [each for each in causes if errors.is_transient(each)]
            self.cause, self.rollback_site = next(iter(transient + causes), None), call_site()
            self.has_lost_work, self._has_met_conflict = True, bool(transient)
        separates = self._withdraws_report(is_forced=bool(causes)) if self._unit.has_messages else self._undoes_report()
        self.has_rolled_back, self._unit = True, _Unit()
        return separates

    def _withdraws_report(self, *, is_forced: bool) -> bool:
        """Return whether the rollback withdraws messages that may report a change which stays.

        An example is "debit, commit, publish, roll back".
        """
        follows_change = self._unit.begins_with_message and self._has_kept_work and bool(self._writes_first)
        return follows_change or (is_forced and self._has_unreported_work)

    def _undoes_report(self) -> bool:
        """Return whether the rollback undoes changes that may be reported by a message which stays.

        An example is "publish, commit, debit, roll back".

        A message that followed a change is taken to report that change, which is likely but not certain.
        """
        if self._has_changes and self._has_kept_messages and not self._has_announcement:
            call_site().log_once(
                logging.WARNING,
                "%s:%d rolls back changes, but the messages from before the last commit are sent. If one of them "
                "reports those changes, publish it after them",
            )
        return self._has_changes and self._has_announcement

    @property
    def has_no_effect(self) -> bool:
        """After a call has returned, whether it has rolled back work and kept none.

        A rollback after a conflict or a timeout always counts, because a retry may succeed.
        """
        return self._has_met_conflict or (self.has_lost_work and not (self._has_kept_work or self.has_uncommitted_work))
