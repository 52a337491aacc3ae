"""Refuses a call inside a database transaction that a rollback would not undo.

`publish(topic, body)` is easily written by mistake for `publish(db, topic, body)`, which waits for the commit.
"""

from __future__ import annotations

from collections.abc import Callable

from tallymq._db.guard import current_guards
from tallymq.exceptions import ConfigurationError

PUBLISH_HINT = "Write publish(db, topic, body), or add immediate=True if the message is meant to survive a rollback."
CANCEL_HINT = "Call cancel() after the commit, or add immediate=True if it is meant to survive a rollback."

in_transaction: list[Callable[[], object]] = [current_guards]
"""Functions that return a true value if the caller is inside a transaction. The support of each ORM adds one."""


def refuse_in_transaction(method: str, hint: str) -> None:
    """Raise ConfigurationError if the caller is inside a database transaction."""
    if any(test() for test in in_transaction):
        raise ConfigurationError(
            f"{method} was called inside a database transaction, whose rollback would not undo it. Nothing was sent.",
            hint=hint,
        )
