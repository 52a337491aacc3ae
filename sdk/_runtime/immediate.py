"""Warns of `publish(topic, body)` inside a transaction: it is one word from the call that waits for the commit."""

from __future__ import annotations

import logging
import sys
from collections.abc import Callable

from tallymq._db.guard import current_guards

log = logging.getLogger("tallymq")

CALL_SITES_MAX = 1_000

in_transaction: list[Callable[[], object]] = [current_guards]
"""The tests for whether the caller is in a block. The Django app adds its own."""
_warned: set[tuple[str, int]] = set()


def warn_in_transaction(topic: str) -> None:
    """Warn once about the line that has called publish(), if it runs in a block or in a handler with a `db`."""
    if not any(test() for test in in_transaction):
        return
    caller = sys._getframe(2)
    site = (caller.f_code.co_filename, caller.f_lineno)
    is_own = str(caller.f_globals.get("__name__")).startswith("tallymq.")
    if not is_own and site not in _warned and len(_warned) < CALL_SITES_MAX:
        _warned.add(site)
        log.warning(
            "%s:%d publishes to %s at once, inside a database transaction: the message stays if that rolls back, and "
            "is repeated with it. Write publish(db, topic, body), or add immediate=True if this is meant",
            *site,
            topic,
        )
