"""Warnings that a process logs once, since their cause repeats with every connection or message."""

from __future__ import annotations

import functools
import logging

log = logging.getLogger("tallymq")


@functools.lru_cache(maxsize=1_024)
def warn_once(text: str) -> None:
    """Log a warning, unless it was logged before."""
    log.warning("%s", text)


def no_effect(setting: str, reason: str) -> None:
    """Warn of a setting that the transport does not apply."""
    warn_once(f"{setting} has no effect on TallyMQ: {reason}")
