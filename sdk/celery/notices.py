"""Warnings that a process logs only once, and a hint that several errors share."""

import functools
import logging

log = logging.getLogger("tallymq")

SEND_AT_ONCE = 'To send tasks at once, even in a transaction, set the transport option "transactional" to None.'


@functools.lru_cache(maxsize=1_024)
def warn_once(text: str) -> None:
    """Log a warning, unless it was logged before."""
    log.warning("%s", text)


def no_effect(setting: str, reason: str) -> None:
    """Warn of a setting that the transport does not apply."""
    warn_once(f"{setting} has no effect on TallyMQ: {reason}")
