"""Keeps the error of a retried call from claiming that nothing happened when an earlier attempt may have arrived."""

from tallymq.exceptions import OutcomeUnknown, TallyError

STORES_AGAIN = "Publishing it again may store it twice. To make retries safe, give every attempt the same request id."
ACTS_AGAIN = "A retry may have a further effect. Check whether this call took effect before you repeat it."


class Attempts:
    """The failed attempts of one call."""

    def __init__(self) -> None:
        self._may_have_arrived = False

    def failed(self, error: TallyError) -> None:
        """Record the error of an attempt that is going to be repeated."""
        self._may_have_arrived |= not error.definite

    def final(self, error: TallyError) -> TallyError:
        """Return the error of the call, given that of its last attempt."""
        return after_unknown_outcome(error) if self._may_have_arrived else error


def after_unknown_outcome(error: TallyError) -> TallyError:
    """Return the error to report for a retry, if an earlier attempt may have taken effect.

    A passing failure becomes OutcomeUnknown. A rejection keeps its class, so that callers can still tell "it exists
    already" from "it is forbidden", but it is no longer definite: the earlier attempt may be what caused it.
    """
    if not error.definite:
        return error
    if error.retryable:
        return OutcomeUnknown(f"An earlier attempt may have taken effect. The last one failed: {error.message}")
    error.message = f"{error.message} An earlier attempt may have taken effect."
    error.args, error.definite = (error.message,), False
    return error


def forbid_repeat(error: TallyError, hint: str) -> None:
    """Correct the error of a call whose own attempts are deduplicated, but not a new call by the program."""
    if not error.definite:
        error.retryable, error.hint = False, hint if error.retryable else f"{error.hint} {hint}".lstrip()


def copy_of(error: TallyError) -> TallyError:
    """Return a copy of an error, so that callers do not share a traceback."""
    copy = type(error)(error.message, hint=error.hint)
    copy.__dict__.update(error.__dict__)
    copy.__cause__ = error.__cause__
    return copy
