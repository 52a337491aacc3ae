"""Keeps a transaction from committing after a `publish()` or a saga's `start()` in it has failed.

The failure is kept in the list of the transaction's messages, so that rolling back a savepoint withdraws the failure
together with the changes made before it.
"""

from collections.abc import Iterable

from tallymq._base.call_sites import call_site
from tallymq.exceptions import ConfigurationError

_SAVEPOINT_HINT = (
    "Let the error leave the transaction. To go on instead, put the change and its message into a savepoint, and catch "
    "the error outside it."
)


class FailedPublish:
    """Records a failed publish. It does not keep the error's text, which may quote the body."""

    def __init__(self, error: BaseException) -> None:
        self.error = type(error).__name__
        self.site = call_site()
        self.cure = error.hint if isinstance(error, ConfigurationError) else ""


def require_no_failure(messages: Iterable[object]) -> None:
    """Raise ConfigurationError if a transaction's messages include a failure."""
    for each in messages:
        if isinstance(each, FailedPublish):
            raise ConfigurationError(
                f"A publish or a saga's start has failed with {each.error}, and the program went on. The transaction "
                f"would lack the message of {each.site}, so it does not commit.",
                hint=each.cure or _SAVEPOINT_HINT,
            )
