"""RetryMessages, for the server and `memory://`: one call handles a bounded part of one queue."""

from collections.abc import Callable, Iterator

from msgspec import Struct

from tallymq.proto import admin_pb2 as pb
from tallymq.proto.broker_logic.validation import check_id, check_name, check_range
from tallymq.txn.model.commands import RetryNow
from tallymq.txn.model.outcomes import Result, Retried
from tallymq.txn.model.types import View
from tallymq.txn.queries.unfinished import RANGES_MAX, unfinished

OFFSET_MAX = (1 << 63) - 1
STEPS_MAX = 64
"""A call makes at most so many reads, each of which may lead to a command."""


class Retry(Struct, frozen=True):
    """The fields of RetryMessagesRequest."""

    group: str = ""
    topic: str = ""
    queue: int = 0
    message_id: bytes = b""
    first_offset: int = 0
    end_offset: int = 0


def retry_of(request: pb.RetryMessagesRequest) -> Retry:
    """Decode a request."""
    return Retry(**{field.name: value for field, value in request.ListFields()})


def check_retry(retry: Retry) -> None:
    """Reject an invalid request."""
    check_name(retry.group, "group")
    check_name(retry.topic, "topic")
    if retry.message_id:
        check_id(retry.message_id, "message_id")
    check_range(retry.first_offset, 0, OFFSET_MAX, "first_offset")
    check_range(retry.end_offset, 0, OFFSET_MAX, "end_offset")


class Retrier:
    """One call. After each command, the caller passes its result to `applied`. It may stop after any step."""

    def __init__(self, view: Callable[[], View], topic_id: int, retry: Retry) -> None:
        self._view = view
        self._topic_id = topic_id
        self._retry = retry
        self._end = retry.end_offset or OFFSET_MAX
        self._next = retry.first_offset
        self._count = 0

    @property
    def reply(self) -> pb.RetryMessagesReply:
        """What is done so far."""
        return pb.RetryMessagesReply(messages=self._count, next_offset=self._next if self._next < self._end else None)

    def steps(self, now_ms: int) -> Iterator[RetryNow | None]:
        """Yield a command for each part of the queue that has something to retry, and None for the other parts."""
        retry = self._retry
        for _ in range(STEPS_MAX):
            state = unfinished(self._view(), retry.group, retry.topic, self._topic_id, retry.queue)
            found, resume = state.first_due_later(self._next, now_ms, retry.message_id) if state else (None, None)
            if found is None or found >= self._end:
                self._next = self._end if resume is None else resume
                yield None
            else:
                if retry.message_id:
                    self._end = found + 1
                yield RetryNow(retry.group, retry.topic, self._topic_id, retry.queue, found, self._end, RANGES_MAX)
            if self._next >= self._end:
                return

    def applied(self, result: Result) -> None:
        """Record the result of the last command."""
        assert isinstance(result, Retried), "the result type of RetryNow"
        self._count += result.count
        self._next = result.next_offset
