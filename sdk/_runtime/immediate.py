"""Warns when a program makes a call inside a database transaction that a rollback does not undo.

`publish(topic, body)` is easily written by mistake for `publish(db, topic, body)`, which waits for the commit.
"""

from __future__ import annotations

import logging
import sys
from collections.abc import Callable

from tallymq._base.call_sites import CallSite
from tallymq._db.guard import current_guards

PUBLISHES = (
    "%s:%d publishes to %s at once, inside a database transaction: the message is sent even if the transaction rolls "
    "back, and again if it is retried. Write publish(db, topic, body), or add immediate=True if this is meant"
)
CANCELS = (
    "%s:%d cancels a message at once, inside a database transaction: it stays cancelled even if the transaction rolls "
    "back. Call cancel() after the commit"
)

in_transaction: list[Callable[[], object]] = [current_guards]
"""Functions that return a true value if the caller is inside a transaction. The support of each ORM adds one."""


def warn_in_transaction(text: str, *arguments: object) -> None:
    """Warn once about the line that has called a method of the client, if it runs in a database transaction."""
    if not any(test() for test in in_transaction):
        return
    caller = sys._getframe(2)
    if not str(caller.f_globals.get("__name__")).startswith("tallymq."):
        CallSite(caller.f_code.co_filename, caller.f_lineno).log_once(logging.WARNING, text, *arguments)
