"""Adapts errors to callers that know nothing of leaders and frames, and to calls that consist of several parts."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import TypeVar

from tallymq.proto.broker_logic.errors import Error, Refused

_Result = TypeVar("_Result")

HINTS = {
    Error.NOT_LEADER: "The shard has no reachable leader. Retry; if this lasts, check `tallymq cluster health`.",
    Error.ALREADY_ROLLED_BACK: (
        "`tallymq transaction show ID` shows who decided it. Prepare again with a new request_id."
    ),
}
_MAY_DUPLICATE = "A retry may store the messages twice. Set request_id to make retries safe."
HINTS_WITHOUT_REQUEST_ID = HINTS | {Error.OUTCOME_UNKNOWN: _MAY_DUPLICATE, Error.TIMED_OUT: _MAY_DUPLICATE}


@contextmanager
def hints(by_name: Mapping[Error, str] = HINTS) -> Iterator[None]:
    """Replace the hints of the errors that leave the block."""
    try:
        yield
    except Refused as error:
        if error.name not in by_name:
            raise
        raise _amended(error, error.detail, hint=by_name[error.name], definite=error.row.definite) from None


def not_definite(error: Refused, done: str) -> Refused:
    """Return `error` for a call that has had, or may have had, the effect that `done` describes."""
    return _amended(error, f"{error.detail}; {done}" if error.detail else done, hint=error.row.hint, definite=False)


def _amended(error: Refused, detail: str, *, hint: str, definite: bool) -> Refused:
    # A new exception, because concurrent calls may share the original.
    amended = Refused(error.name, detail, retry_after_ms=error.retry_after_ms, topic=error.topic)
    amended.row = error.row._replace(hint=hint, definite=definite)
    return amended


async def outcomes(calls: Sequence[Awaitable[_Result]]) -> list[_Result | Refused]:
    """Run the calls concurrently, each to its end, and return their results and errors."""
    if len(calls) == 1:
        return [await _outcome(calls[0])]
    return await asyncio.gather(*map(_outcome, calls))


async def _outcome(call: Awaitable[_Result]) -> _Result | Refused:
    try:
        return await call
    except Refused as error:
        return error
