"""Refuses a call inside a database transaction that a rollback would not undo.

`publish(topic, body)` is easily written by mistake for `publish(db, topic, body)`, which waits for the commit.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

from tallymq._db.guard import current_guards
from tallymq.exceptions import ConfigurationError

PUBLISH_HINT = (
    "Write publish(db, topic, body) and commit, even if the transaction only reads. Or add immediate=True if the "
    "message is meant to survive a rollback."
)
CANCEL_HINT = "Call cancel() after the commit, or add immediate=True if it is meant to survive a rollback."

Fail = Callable[[Exception], None]
"""Records a failed publish in one transaction, which then cannot commit."""

open_transactions: list[Callable[[], Iterable[Fail]]] = [
    lambda: [guard.messages.add_failure for guard in current_guards()]
]
"""Functions that return a `Fail` for each transaction that the caller is in. The support of each ORM adds one."""


def refuse_in_transaction(method: str, hint: str) -> None:
    """Raise ConfigurationError if the caller is inside a database transaction, and keep that from committing."""
    if transactions := [fail for find in open_transactions for fail in find()]:
        error = ConfigurationError(
            f"{method} was called inside a database transaction, whose rollback would not undo it. Nothing was sent.",
            hint=hint,
        )
        # The program could catch the error, and commit without its message.
        for fail in transactions:
            fail(error)
        raise error
