"""Logs a warning about a line of the application once, however often that line runs."""

from __future__ import annotations

import logging
import sys
import traceback
from types import FrameType
from typing import NamedTuple

log = logging.getLogger("tallymq")

CALL_SITES_MAX = 1_000
_LIBRARIES = {"tallymq", "contextlib", "celery", "kombu", "django", "django_tasks", "sqlalchemy", "flask_sqlalchemy"}

_logged: set[tuple[CallSite, str]] = set()


class CallSite(NamedTuple):
    """A line of the application."""

    file: str
    line: int

    def log_once(self, level: int, text: str, *arguments: object) -> None:
        """Log a text that begins with "%s:%d", unless it was logged for this line before."""
        if (self, text) not in _logged and len(_logged) < CALL_SITES_MAX:
            _logged.add((self, text))
            log.log(level, text, *self, *arguments)


def call_site(innermost: FrameType | None = None) -> CallSite:
    """Return the innermost caller outside of the client and the frameworks that call it."""
    for frame, line in traceback.walk_stack(innermost or sys._getframe()):
        site = CallSite(frame.f_code.co_filename, line)
        if str(frame.f_globals.get("__name__")).partition(".")[0] not in _LIBRARIES:
            break
    return site
