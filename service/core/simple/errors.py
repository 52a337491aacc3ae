"""Adapts errors to callers that know nothing of leaders and frames, and to calls that consist of several parts."""

import asyncio
from collections.abc import Awaitable, Iterator, Sequence
from contextlib import contextmanager

from tallymq.proto.broker_logic.errors import Error, Refused
from tallymq.proto.broker_logic.validation import FEWER_MESSAGES
from tallymq.service.core.simple.model import MESSAGES_MAX

HINTS = {
    Error.NOT_LEADER: "The shard has no reachable leader. Retry; if this lasts, check `tallymq cluster health`.",
    Error.ALREADY_ROLLED_BACK: (
        "`tallymq transaction show ID` shows who decided it. Prepare again with a new request_id."
    ),
}
_MISPLACED = frozenset(
    {
        Error.UNKNOWN_QUEUE,
        Error.QUEUE_COUNT_CHANGED,
        Error.QUEUES_ADDED,
        Error.SEVERAL_SHARDS,
        Error.TOPIC_ORDER_CHANGED,
        Error.FENCED,
        Error.DEADLINE_PASSED,
        Error.DEADLINE_TOO_FAR,
    }
)
"""Errors about how the service, not the caller, has put messages into frames."""


def check_transaction_size(message_count: int) -> None:
    """Reject a transaction with too many messages. One within this limit is within those of its coordinator too."""
    if message_count > MESSAGES_MAX:
        message = f"This transaction has {message_count:,} messages; the limit is {MESSAGES_MAX:,}. Nothing was stored."
        raise Refused(Error.TOO_MANY_ITEMS, message=message, hint=FEWER_MESSAGES)


@contextmanager
def hints() -> Iterator[None]:
    """Replace the hints of the errors that leave the block."""
    try:
        yield
    except Refused as error:
        if error.name not in HINTS:
            raise
        raise error.amended(hint=HINTS[error.name]) from None


def without_frames(error: Refused) -> Refused:
    """Make an error about the frames of a send or prepare retryable, because a retry gets new frames."""
    if error.name not in _MISPLACED:
        return error
    return error.amended(retryable=True, hint="A topic changed during the call, or a shard was slow. Retry.")


def not_definite(error: Refused, done: str) -> Refused:
    """Return `error` for a call that has had, or may have had, the effect that `done` describes."""
    return error.amended(f"{error.detail}; {done}" if error.detail else done, definite=False)


async def outcomes[Result](calls: Sequence[Awaitable[Result]]) -> list[Result | Refused]:
    """Run the calls concurrently, each to its end, and return their results and errors."""
    if len(calls) == 1:
        return [await _outcome(calls[0])]
    return await asyncio.gather(*map(_outcome, calls))


def raise_first(results: Sequence[object]) -> None:
    """Raise the first error among the results of `outcomes`."""
    for result in results:
        if isinstance(result, Refused):
            raise result


async def _outcome[Result](call: Awaitable[Result]) -> Result | Refused:
    try:
        return await call
    except Refused as error:
        return error
