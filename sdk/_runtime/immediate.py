"""Refuses a call inside a database transaction that a rollback would not undo.

`publish(topic, body)` is easily written by mistake for `publish(db, topic, body)`, which waits for the commit.
"""

from collections.abc import Callable, Iterable
from typing import NamedTuple

from tallymq._base.call_sites import CallSite, logged
from tallymq._db.guard import current_guards
from tallymq.exceptions import ConfigurationError

PUBLISH_HINT = (
    "Write publish(db, topic, body) and commit, even if the transaction only reads. Or add immediate=True if the "
    "message is meant to survive a rollback."
)
CANCEL_HINT = "Call cancel() after the commit, or add immediate=True if it is meant to survive a rollback."


class OpenTransaction(NamedTuple):
    """A database transaction that the caller is in."""

    fail: Callable[[Exception], None]
    """Records a failed publish, after which the transaction cannot commit."""
    began_at: CallSite | None = None
    """Known for a session, which may have been left open far from the caller."""


open_transactions: list[Callable[[], Iterable[OpenTransaction]]] = [
    lambda: [OpenTransaction(guard.messages.add_failure) for guard in current_guards()]
]
"""Functions that return the transactions that the caller is in. The support of each ORM adds one."""


def refuse_in_transaction(method: str, hint: str) -> None:
    """Raise ConfigurationError if the caller is inside a database transaction, and keep that from committing."""
    if transactions := [each for find in open_transactions for each in find()]:
        text = f"{method} was called inside a database transaction, whose rollback would not undo it. Nothing was sent."
        if sites := [str(each.began_at) for each in transactions if each.began_at]:
            text += f" A session began its transaction at {' and '.join(sites)}, and was not committed or closed."
        error = ConfigurationError(text, hint=hint)
        # The program could catch the error, and commit without its message.
        for each in transactions:
            each.fail(error)
        raise logged(error)
