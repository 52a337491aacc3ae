"""The errors of the core: `Refused`, its mapping from other exceptions, and the page that lists all errors."""

import textwrap
from collections.abc import Collection

from tallymq.proto.broker_logic.errors import DETAIL_BYTES_MAX, Error, Refused, clipped, from_outcome
from tallymq.proto.refusals import CLIENT, REFUSALS, Refusal
from tallymq.raftlog import errors as raftlog_errors

__all__ = [
    "DETAIL_BYTES_MAX",
    "Error",
    "Refused",
    "clipped",
    "errors_page",
    "from_exception",
    "from_outcome",
    "ignoring",
    "shards_text",
]

PAGE_COLUMNS_MAX = 120

SHARDS_NAMED_MAX = 16
"""Shard numbers listed in one message."""


def shards_text(shards: Collection[int]) -> str:
    """Return shard numbers as a list for a message, truncated if there are many."""
    return ", ".join(map(str, sorted(shards)[:SHARDS_NAMED_MAX])) + ("..." if len(shards) > SHARDS_NAMED_MAX else "")


class ignoring:  # noqa: N801 - it reads like `suppress`
    """Like `contextlib.suppress`, for a `Refused` with one of these errors."""

    def __init__(self, *errors: Error) -> None:
        self._errors = errors

    def __enter__(self) -> None:
        pass

    def __exit__(self, _kind: object, error: BaseException | None, _trace: object) -> bool:
        return isinstance(error, Refused) and error.name in self._errors


def from_exception(error: BaseException) -> Refused:
    """Return the error to report to a client. An unexpected exception becomes INTERNAL_ERROR."""
    if isinstance(error, Refused):
        return error
    for kind, name in _RAFTLOG:
        if isinstance(error, kind):
            return Refused(name)
    return Refused(Error.INTERNAL_ERROR, type(error).__name__)


_RAFTLOG: tuple[tuple[type[BaseException], Error], ...] = (
    (raftlog_errors.NotLeader, Error.NOT_LEADER),
    (raftlog_errors.Overloaded, Error.OVERLOADED),
    (raftlog_errors.OutcomeUnknown, Error.OUTCOME_UNKNOWN),
    (raftlog_errors.ShardStopped, Error.SHARD_STOPPED),
    (raftlog_errors.DiskFull, Error.DISK_FULL),
    (raftlog_errors.BodyDamaged, Error.BODY_DAMAGED),
    (TimeoutError, Error.TIMED_OUT),
)


def errors_page() -> str:
    """Return the text of docs/errors.md."""
    lines = [
        "# Errors",
        "",
        "Every error has a stable code and name, and a gRPC status. `tallymq explain CODE` prints its entry.",
        "",
        "**Unless its entry says otherwise, an error is definite and not retryable:** the request had no effect, and",
        "[repeating it](concepts.md#errors-and-retries) does not help.",
        "",
        "Those are the usual flags. The ones that come with an error hold for the call that was made: an error is not",
        "definite after a part of the call took effect, and is then not retryable if a repeat would take effect again.",
        "An error describes one attempt. An earlier attempt that got no answer may still have stored the frame.",
        "",
        "On unary calls the status carries `google.rpc.ErrorInfo` (`reason` is the name, `domain` is `tallymq`,",
        "metadata `code`, `definite`, `retryable`, `hint`, `leader_address`, and `time_ms`, the shard's time, where a",
        "deadline was rejected); on streams a `Refusal` carries the same.",
        "An error that has a retry time adds `google.rpc.RetryInfo` and the metadata `retry_after_ms` and `topic`.",
        "",
        "One error is gRPC's own and carries no `ErrorInfo`: a request above 8 MiB, twice what a frame may have, is",
        "ended with `RESOURCE_EXHAUSTED` and gRPC's text (`Received message larger than max`) before TallyMQ sees it.",
        "It is definite and not retryable: send less in one request. The Python client",
        "and the command line call it `BATCH_TOO_LARGE`.",
        "",
    ]
    for row in REFUSALS:
        lines += _paragraphs(row, f"Status `{row.status}`.")
    lines += ["# Errors of the Python client", "", "The client raises these itself; a server never sends them.", ""]
    for row in CLIENT:
        lines += _paragraphs(row)
    return "\n".join(lines).rstrip() + "\n"


def _paragraphs(row: Refusal, *facts: str) -> list[str]:
    if not row.definite:
        facts += ("**Not definite.**",)
    if row.retryable:
        facts += ("Retryable.",)
    text = textwrap.wrap(f"{row.message} {row.hint}", PAGE_COLUMNS_MAX, break_long_words=False)
    lines = [f"## {row.code} {row.name}", "", *text, ""]
    if facts:
        lines += [" ".join(facts), ""]
    return lines
