"""Reports a transaction that commits although a `publish()` in it has failed, because the program caught the error.

The failure is kept in the list of the transaction's messages, so that rolling back a savepoint withdraws the failure
together with the changes made before it. A failure that is followed by a message is not reported, because the program
may have published that message as a fallback.
"""

from __future__ import annotations

import itertools
import logging
from typing import Any

from tallymq._base.call_sites import call_site


class FailedPublish:
    """Records a failed publish, and must be created while the error is being raised.

    It keeps only the error's class, since the error's text may quote the body.
    """

    def __init__(self, error: BaseException) -> None:
        self._error = type(error).__name__
        self._site = call_site()
        self.is_excused = False
        """Whether a later message follows in another list, such as a bound session's. If so, nothing is logged."""

    def report(self) -> None:
        """Log an error, once for each call site."""
        if self.is_excused:
            return
        self._site.log_once(
            logging.ERROR,
            "%s:%d failed to publish, with %s. The program caught the error, so the database transaction commits "
            "without that message. Let the error leave the transaction, or publish another message",
            self._error,
        )


def last_failures(messages: list[Any]) -> list[FailedPublish]:
    """Return the failures that no message follows."""
    return list(itertools.takewhile(lambda each: isinstance(each, FailedPublish), reversed(messages)))


def drop_failures(messages: list[Any]) -> list[FailedPublish]:
    """Remove the failures from a transaction's messages. Return those to report if the transaction commits."""
    failures = last_failures(messages)
    messages[:] = [each for each in messages if not isinstance(each, FailedPublish)]
    return failures
