"""The CLI's one error type, which decides what is printed and the exit code."""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace

from tallymq._transport.attempts import ACTS_AGAIN
from tallymq._transport.errors import status_of
from tallymq.cli.exits import Exit, exit_of_status
from tallymq.exceptions import ConfigurationError, TallyError, Unavailable
from tallymq.proto.refusals import BY_NAME, Error


@dataclass
class Failure(Exception):
    """An error to report.

    `definite` is True if the change certainly did not happen, False if it may have, and None for a read.
    """

    exit: Exit
    message: str
    code: str = ""
    name: str = ""
    hint: str = ""
    definite: bool | None = None
    retryable: bool = False

    def __str__(self) -> str:
        """Return the message."""
        return self.message

    @property
    def certainty(self) -> str:
        """The sentence about whether it happened, or ""."""
        if self.definite is None:
            return ""
        return "It certainly did not happen." if self.definite else "It may have happened."


class PartlyDone(Failure):
    """Some targets succeeded; each failure has already been printed."""


def required(name: str, *, writes: bool = True) -> str:
    """Return the name. An empty one is MISSING_FIELD; `tally.admin` would raise ILLEGAL_NAME."""
    if not name:
        raise refused_here(Error.MISSING_FIELD, "A name is empty.", writes=writes)
    return name


def refused_here(name: str, message: str = "", *, writes: bool = True) -> Failure:
    """Return the failure for an error of the table that the CLI detects itself. `writes`: a change was requested."""
    row = BY_NAME[name]
    return Failure(
        exit=exit_of_status(row.status),
        message=message or row.message,
        code=row.code,
        name=row.name,
        hint=row.hint,
        definite=row.definite if writes else None,
        retryable=row.retryable,
    )


def failure_of_error(error: TallyError) -> Failure:
    """Return the failure for an error of the SDK."""
    known = BY_NAME.get(error.name)
    code = exit_of_status(known.status) if known else Exit.UNAVAILABLE if error.retryable else Exit.FAILURE
    return Failure(code, error.message, error.code, error.name, error.hint, retryable=error.retryable)


@contextmanager
def usage_errors() -> Iterator[None]:
    """Report a ConfigurationError of the SDK as wrong usage."""
    try:
        yield
    except ConfigurationError as error:
        raise Failure(Exit.USAGE, error.message, hint=error.hint) from None


@contextmanager
def after_change(done: str) -> Iterator[None]:
    """Keep the failure of a later call from saying that the command certainly did not happen.

    `done` is a sentence about what the command has already changed, or "" if it has changed nothing.
    """
    try:
        yield
    except Failure as failure:
        if done:
            failure.message = f"{failure.message} {done}"
            if failure.definite:
                failure.definite = False
        raise


_HINTS = {
    "UNAVAILABLE": "Is a node running there? Compare --server and the TLS options.",
    "DEADLINE_EXCEEDED": "Try again, or increase --timeout.",
    "UNIMPLEMENTED": "Is it a TallyMQ node of this program's version?",
    "UNAUTHENTICATED": "Give a client certificate: --tls-cert, --tls-key.",
    "PERMISSION_DENIED": "Use a client certificate that has the permission.",
    "RESOURCE_EXHAUSTED": "Request fewer items.",
}
"""For a gRPC status that comes from a proxy or from gRPC itself."""


def failure_of_call(error: TallyError, *, writes: bool) -> Failure:
    """Return the failure for an error of `tally.admin`. `writes`: the call requested a change."""
    if isinstance(error, ConfigurationError):
        return Failure(Exit.USAGE, error.message, hint=error.hint)
    failure, status = failure_of_error(error), status_of(error)
    failure.definite = error.definite if writes else None
    if status is not None and not status.is_refusal:
        hint = error.hint if ACTS_AGAIN in error.hint else _HINTS.get(status.name, "See the log of the node.")
        return replace(failure, exit=exit_of_status(status.name), code="", name=status.name, hint=hint)
    if isinstance(error, Unavailable):
        hint = "Is a node running there? `tallymqd` starts one. Compare --server and the TLS options (--tls-ca)."
        return replace(failure, exit=Exit.UNAVAILABLE, code="", hint=hint)
    return failure if status is None or error.name in BY_NAME else replace(failure, exit=exit_of_status(status.name))
