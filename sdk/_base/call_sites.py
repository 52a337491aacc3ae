"""Finds a line of the application, and logs a text about it once, however often that line runs."""

import logging
import sys
import traceback
from types import FrameType
from typing import NamedTuple

log = logging.getLogger("tallymq")

CALL_SITES_MAX = 1_000
_LIBRARIES = {
    *("tallymq", "contextlib", "celery", "kombu", "django", "django_tasks"),
    *("sqlalchemy", "flask_sqlalchemy", "sqlmodel"),
}

_logged: set[tuple[CallSite, str]] = set()


class CallSite(NamedTuple):
    """A line of the application."""

    file: str
    line: int

    def __str__(self) -> str:
        return f"{self.file}:{self.line}"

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
            return site
    # SQLAlchemy's async classes work in a greenlet, whose stack ends before the code that awaits them.
    greenlet = sys.modules.get("greenlet") if innermost is None else None
    parent = greenlet and greenlet.getcurrent().parent
    return call_site(parent.gr_frame) if parent and parent.gr_frame else site


def logged[Refusal: Exception](refusal: Refusal) -> Refusal:
    """Log a refusal once for the caller's line, and return it. A program or a Future may swallow the exception."""
    call_site().log_once(logging.ERROR, "%s:%d: " + str(refusal).replace("%", "%%"))
    return refusal
