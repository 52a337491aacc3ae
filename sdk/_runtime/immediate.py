"""Warns of `publish(topic, body)` inside a transaction: it is one word from the call that waits for the commit."""

from __future__ import annotations

import logging
import sys
from collections.abc import Callable

from tallymq._base.call_sites import CallSite
from tallymq._db.guard import current_guards

in_transaction: list[Callable[[], object]] = [current_guards]
"""The tests for whether the caller is in a block. The Django app adds its own."""


def warn_in_transaction(topic: str) -> None:
    """Warn once about the line that has called publish(), if it runs in a block or in a handler with a `db`."""
    if not any(test() for test in in_transaction):
        return
    caller = sys._getframe(2)
    if not str(caller.f_globals.get("__name__")).startswith("tallymq."):
        CallSite(caller.f_code.co_filename, caller.f_lineno).log_once(
            logging.WARNING,
            "%s:%d publishes to %s at once, inside a database transaction: the message stays if that rolls back, and "
            "is repeated with it. Write publish(db, topic, body), or add immediate=True if this is meant",
            topic,
        )
