"""The exit codes, and their mapping from gRPC statuses."""

from enum import IntEnum


class Exit(IntEnum):
    """Exit codes. They are stable, because scripts branch on them."""

    OK = 0
    FAILURE = 1
    """Any other failure."""
    USAGE = 2
    """The command line is wrong; no server was asked."""
    NOT_FOUND = 3
    REFUSED = 4
    """The broker or this program rejected the request."""
    UNAVAILABLE = 5
    """No server answered in time, or none can serve the request now. A retry may help."""
    NOT_ALLOWED = 6
    PARTLY_DONE = 7
    """Some of several targets succeeded and some failed."""
    DIFFERENT = 8
    """A comparison found differences."""
    INTERRUPTED = 130


BY_STATUS: dict[str, Exit] = {
    "NOT_FOUND": Exit.NOT_FOUND,
    "INVALID_ARGUMENT": Exit.REFUSED,
    "FAILED_PRECONDITION": Exit.REFUSED,
    "ALREADY_EXISTS": Exit.REFUSED,
    "OUT_OF_RANGE": Exit.REFUSED,
    "ABORTED": Exit.REFUSED,
    "UNAVAILABLE": Exit.UNAVAILABLE,
    "DEADLINE_EXCEEDED": Exit.UNAVAILABLE,
    "RESOURCE_EXHAUSTED": Exit.UNAVAILABLE,
    "PERMISSION_DENIED": Exit.NOT_ALLOWED,
    "UNAUTHENTICATED": Exit.NOT_ALLOWED,
    "CANCELLED": Exit.INTERRUPTED,
}
"""By name of the gRPC status; any other is a failure."""


def exit_of_status(status: str) -> Exit:
    """Return the exit code for the name of a gRPC status."""
    return BY_STATUS.get(status, Exit.FAILURE)
