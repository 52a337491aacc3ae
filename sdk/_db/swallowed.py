"""Reports a transaction that commits although a `publish()` in it has failed, because the program caught the error.

The failure waits among the transaction's messages, so that rolling back a savepoint withdraws it with the changes
before it. A later message excuses it: the program may have published a fallback.
"""

from __future__ import annotations

import itertools
import logging
from typing import Any

from tallymq._base.call_sites import call_site


class FailedPublish:
    """Made while the error is being raised. It keeps only the error's class, since the text may quote the body."""

    def __init__(self, error: BaseException) -> None:
        self._error = type(error).__name__
        self._site = call_site()
        self.is_excused = False
        """Set by a later message that waits in another list."""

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
