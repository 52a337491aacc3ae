"""Logs a consumer's dead letters as errors, which is the level that error trackers report."""

import logging
import math

from tallymq.types import Message

log = logging.getLogger("tallymq.dead_letters")

ERRORS_MAX = 10
WINDOW_S = 60.0


class DeadLetterLog:
    """Logs at most `ERRORS_MAX` dead letters in `WINDOW_S`, so that a storm does not use up a tracker's quota."""

    def __init__(self, group: str) -> None:
        self._group = group
        self._window_end_s = -math.inf
        self._count = 0

    def note(self, message: Message, cause: Exception | str, now_s: float) -> None:
        """Log a dead letter with the handler's exception, or with the reason that a `receive()` loop gave."""
        if now_s >= self._window_end_s:
            self._window_end_s = now_s + WINDOW_S
            self._count = 0
        self._count += 1
        if self._count > ERRORS_MAX:
            return
        log.error(
            "Message %s of %s becomes a dead letter of group %s after attempt %d%s%s",
            message.id,
            message.topic,
            self._group,
            message.attempt,
            " (further dead letters are not logged for up to a minute)" if self._count == ERRORS_MAX else "",
            f": {cause}" if isinstance(cause, str) else "",
            exc_info=None if isinstance(cause, str) else cause,
        )
