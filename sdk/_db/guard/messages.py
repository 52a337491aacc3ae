"""The messages of a guarded transaction, until its owner stores them."""

from __future__ import annotations

import copy
import logging
from typing import Any, NamedTuple

from tallymq._db.guard.savepoints import Savepoints
from tallymq._db.guard.swallowed import FailedPublish, drop_failures, last_failures

log = logging.getLogger("tallymq")


class _Warning(NamedTuple):
    position: int
    message: object
    text: str


class Messages:
    """The waiting messages, and what to log if they commit. Until `seal`, `queue` also holds the failed publishes."""

    def __init__(self, queue: list[Any]) -> None:
        self.queue = queue
        self.savepoints = Savepoints.over(queue)
        self.has_others = False
        """Whether a bound session or Django keeps further messages, which `savepoints` cannot withdraw."""
        self._warnings: list[_Warning] = []
        self._failures: list[FailedPublish] = []

    def add_failure(self, error: BaseException) -> None:
        """Record a failed publish, while its error is being raised."""
        self.queue.append(FailedPublish(error))

    def note_other(self) -> None:
        """Record a message that is queued elsewhere."""
        self.has_others = True
        for failure in last_failures(self.queue):
            failure.is_excused = True

    def warn_if_kept(self, text: str) -> None:
        """Log a warning before the commit, unless a rollback withdraws the message that was just queued."""
        if self.queue:
            self._warnings.append(_Warning(position=len(self.queue) - 1, message=self.queue[-1], text=text))

    def end_call(self) -> None:
        """Keep a call's failed publishes, so that a message of the next call does not excuse them."""
        self._failures += [copy.copy(each) for each in last_failures(self.queue)]

    def seal(self) -> None:
        """Leave only the messages in the queue. Nothing may be published or withdrawn afterwards."""
        self._warnings = [each for each in self._warnings if self._is_kept(each)]
        self._failures += drop_failures(self.queue)

    def _is_kept(self, warning: _Warning) -> bool:
        return warning.position < len(self.queue) and self.queue[warning.position] is warning.message

    def report(self) -> None:
        """After `seal`, log the warnings and the failed publishes of a transaction that will commit."""
        for warning in self._warnings:
            log.warning("%s", warning.text)
        for failure in self._failures:
            failure.report()
