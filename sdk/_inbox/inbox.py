"""One worker's transactions in the consumer's database.

The handler's effect and the inbox row that proves it commit together, so a second delivery changes nothing. The
messages that the handler publishes on its connection commit with them.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Generator, Sequence
from contextlib import AbstractContextManager, nullcontext, suppress
from typing import Any, Protocol

from tallymq._base.backoff import backoff_s
from tallymq._db import errors, flows, steps
from tallymq._db.adapter import Adapter, begin_unmarked, next_call, was_lost
from tallymq._db.flows import ASYNC, BLOCKING, Calls, Flow
from tallymq._db.sources import Source
from tallymq._db.steps import Plain
from tallymq._db.tables import is_refusal
from tallymq._inbox.horizon import Horizon, time_of
from tallymq._inbox.key_locks import KeyLocks, SplitBatch
from tallymq._inbox.sql import pruning
from tallymq.exceptions import TallyError
from tallymq.types import Message, Reject, RetryLater

log = logging.getLogger("tallymq")

CONFLICT_RETRIES_MAX = 10
"""Retries of a transaction that hit a serialization failure or a deadlock."""
CONFLICT_PAUSE_S_MIN, CONFLICT_PAUSE_S_MAX = 0.005, 0.25

_IN_FAILED_TRANSACTION = "25P02"


class RolledBack(Exception):
    """The handler returned, but its transaction was rolled back. The attempt fails."""

    def __init__(self, what: str) -> None:
        super().__init__(
            f"The handler returned, but {what}. Let the database's errors out of the handler, or put what may fail "
            "into a savepoint, and leave commit and rollback to the client."
        )


class HandlerTimeout(Exception):
    """A handler call took longer than `handler_timeout_s`."""


class EndedByHandler(SplitBatch):
    """The handler committed in the middle of a group. The rest of the group has not run."""


class ConnectionLost(Exception):
    """The database connection broke during the transaction. The error that showed it is the cause."""


class SendFailed(Exception):
    """The service could not store the handler's messages now. The error that says why is the cause."""


_VERDICTS = (Reject, RetryLater, HandlerTimeout)
"""These decide the attempt, whatever happened to the transaction."""


class Published(Protocol):
    """What a handler has published on its connection."""

    @property
    def is_plain(self) -> bool:
        """Whether the driver's own commit will do."""


class Sender(Protocol):
    """The client's side of a handler's transaction."""

    def collect(self, adapter: Adapter, connection: object) -> AbstractContextManager[Published]:
        """Take the messages that are published on this connection during the block."""

    def commit(self, published: Any, /) -> None:  # noqa: ANN401 - the result of `collect`
        """Store the messages and commit the transaction, from a worker's thread."""

    async def commit_async(self, published: Any, /) -> None:  # noqa: ANN401 - the same
        """The async form of `commit`."""


Work = Callable[[Adapter, Any], Flow[bool]]
"""The inside of a transaction. It returns whether to commit."""


class Inbox:
    """Used by one worker: the blocking methods on its thread, or the async ones on the event loop."""

    def __init__(self, source: Source, group: str, topic: str, sender: Sender | None = None) -> None:
        self._source = source
        self._sender = sender
        self._group = group
        self._kept: tuple[Adapter, Any] | None = None
        self._claimed_ms = 0
        self._was_ended = False
        self._progress: tuple[int, int] | None = None
        """In a group, the time of the last successful claim and how many calls have begun under it."""
        self._published: Published | None = None
        """Set once the handler of the current transaction has returned."""
        self._horizon = Horizon(group, topic)
        self._older_rows: list[str] = []
        """After a duplicate: those of its rows that were written for an earlier copy of it."""
        self.key_locks = KeyLocks(group, topic)
        self.conflicts = 0
        """How many deadlocks and serialization failures it has retried."""

    def handle(self, messages: Sequence[Message], *calls: Callable[[Any], None]) -> bool:
        """Claim the messages and run `call(connection)` in one transaction. Return False if already handled.

        There is one call, or one for each message. Raises EndedByHandler if one of several ends the transaction.
        """
        return flows.run(self._handle(BLOCKING, messages, calls))

    async def handle_async(self, messages: Sequence[Message], *calls: Callable[[Any], Awaitable[None]]) -> bool:
        """The async form of `handle`."""
        return await flows.run_async(self._handle(ASYNC, messages, calls))

    def run(self, make: Callable[[str], Plain], commit: bool) -> None:
        """Run the statements of `make(dialect)` in a transaction, then commit or roll back."""
        flows.run(self._run(BLOCKING, make, commit=commit))

    async def run_async(self, make: Callable[[str], Plain], commit: bool) -> None:
        """The async form of `run`."""
        await flows.run_async(self._run(ASYNC, make, commit=commit))

    def close(self) -> None:
        """Close the connection that is kept between transactions, if there is one."""
        flows.run(self._close())

    async def close_async(self) -> None:
        """The async form of `close`."""
        await flows.run_async(self._close())

    def _handle(self, io: Calls, messages: Sequence[Message], calls: Sequence[Callable[[Any], object]]) -> Flow[bool]:
        def work(adapter: Adapter, connection: object) -> Flow[bool]:
            if not (yield io.drive(adapter, connection, self._admit(adapter.dialect, messages))):
                return False
            is_watched = len(calls) > 1 and (yield adapter.in_transaction(connection))
            with self._collect(adapter, connection) as published:
                for number, call in enumerate(calls):
                    if number and is_watched and not (yield next_call(adapter, connection)):
                        yield io.drive(adapter, connection, self._unclaim(messages[number:], self._claimed_ms))
                        break
                    self._progress = (self._claimed_ms, number + 1)
                    yield call(connection)
            self._published = published
            yield io.drive(adapter, connection, self._still_claimed(adapter.dialect, messages))
            return True

        self._progress = None
        try:
            is_new = yield from self._in_transaction(io, work)
        except Exception:
            if len(calls) > 1 and self._progress:
                with suppress(Exception):
                    yield from self._run(io, lambda _dialect: self._unclaim_if_committed(messages), commit=True)
                self._require_not_ended()
            raise
        self._require_not_ended()
        if not is_new and self._older_rows:
            yield from self._renew_rows(io, time_of(messages[0]))
        return is_new

    def _renew_rows(self, io: Calls, time_ms: int) -> Flow[None]:
        """Give a duplicate's rows its own time. If they were pruned earlier, it would seem new or lost."""
        try:
            yield from self._run(
                io, lambda _dialect: pruning.renew(self._group, self._older_rows, time_ms), commit=True
            )
        except Exception as error:
            if not is_refusal(error):
                raise
            log.warning(
                "The inbox row of a duplicate cannot be renewed. To prune safely, grant UPDATE on tallymq_inbox"
            )

    def _unclaim_if_committed(self, messages: Sequence[Message]) -> Plain:
        """After a group was rolled back: if its claims are still there, the handler has committed them."""
        self._was_ended = False
        if self._progress is not None:
            claimed_ms, begun = self._progress
            if (yield from steps.is_claimed(self._group, messages[0].inbox_id, claimed_ms)):
                yield from self._unclaim(messages[begun:], claimed_ms)

    def _unclaim(self, messages: Sequence[Message], claimed_ms: int) -> Plain:
        """Take back the claims of messages that have not run: a commit by the handler has marked them as done."""
        self._was_ended = True
        names = [name for each in messages for name in (each.inbox_id, each.outbox_id) if name]
        return steps.unclaim(self._group, names, claimed_ms)

    def _require_not_ended(self) -> None:
        if self._was_ended:
            raise EndedByHandler

    def _collect(self, adapter: Adapter, connection: object) -> AbstractContextManager[Published | None]:
        return nullcontext() if self._sender is None else self._sender.collect(adapter, connection)

    def _run(self, io: Calls, make: Callable[[str], Plain], *, commit: bool) -> Flow[bool]:
        def work(adapter: Adapter, connection: object) -> Flow[bool]:
            yield io.drive(adapter, connection, make(adapter.dialect))
            return commit

        return self._in_transaction(io, work)

    def _close(self) -> Flow[None]:
        if self._kept is not None:
            (adapter, connection), self._kept = self._kept, None
            try:
                yield adapter.close(connection)
            except Exception as error:  # noqa: BLE001 - the connection is discarded either way
                _log_not_closed(error)

    def claims(self, dialect: str, messages: Sequence[Message]) -> Generator[steps.Statement, steps.Rows, bool]:
        """Insert the inbox rows and lock the keys. Return whether all are new. Raises SplitBatch, StaleAttempt."""
        # An outbox that lost its progress sends a message again under a new ID, so the outbox ID is claimed too.
        # The message ID is still claimed, because inbox rows of older consumers have only that.
        named = [(name, each) for each in messages for name in (each.inbox_id, each.outbox_id) if name]
        rows = [(self._group, name, each.topic, each.queue, each.offset) for name, each in named]
        self._claimed_ms, self._was_ended = steps.now_ms(), False
        claimed = yield from steps.claim(dialect, rows, self._claimed_ms)
        first = _all_new(messages, claimed - (len(rows) - len(messages)))
        if first:
            yield from self.key_locks.take(dialect, messages)
        return first

    def _admit(self, dialect: str, messages: Sequence[Message]) -> Generator[steps.Statement, steps.Rows, bool]:
        """Like `claims`, and raise Pruned for a message that only seems new."""
        is_new = yield from self.claims(dialect, messages)
        if is_new:
            yield from self._horizon.check(dialect, messages, self._claimed_ms)
        else:
            ids = [name for name in (messages[0].inbox_id, messages[0].outbox_id) if name]
            self._older_rows = yield from pruning.older_than(self._group, ids, time_of(messages[0]))
        return is_new

    def _still_claimed(self, dialect: str, messages: Sequence[Message]) -> Plain:
        """Raise RolledBack if the claims are gone. Runs after the handler, before COMMIT.

        The handler may have rolled back, or caught an error that aborted the transaction. COMMIT reports neither, so
        the message would be acknowledged without its effect. The rows were inserted together, so one stands for all.
        """
        try:
            if (yield from steps.is_in_claiming_transaction(dialect, self._claimed_ms)):
                return
            found = yield from steps.is_claimed(self._group, messages[0].inbox_id, self._claimed_ms)
        except Exception as error:
            if _IN_FAILED_TRANSACTION in errors.codes(error):
                raise RolledBack(
                    "its transaction can only roll back, after an error that the handler caught"
                ) from error
            raise
        if not found:
            raise RolledBack("its transaction was rolled back, by the handler or with an error that it caught")

    def _in_transaction(self, io: Calls, work: Work) -> Flow[bool]:
        """Run `work` in a transaction, and commit if it returns True. Retry after a conflict.

        Raises ConnectionLost and SendFailed in place of the errors that they stand for.
        """
        for retry in range(CONFLICT_RETRIES_MAX):
            try:
                return (yield from self._try_transaction(io, work))
            except Exception as error:
                if not _may_retry(error):
                    raise
            self.conflicts += 1
            yield io.sleep(backoff_s(retry, CONFLICT_PAUSE_S_MIN, CONFLICT_PAUSE_S_MAX))
        return (yield from self._try_transaction(io, work))

    def _try_transaction(self, io: Calls, work: Work) -> Flow[bool]:
        adapter, connection = self._kept or (yield io.open(self._source))
        self._kept = self._published = None
        try:
            yield begin_unmarked(adapter, connection)
            done = yield from work(adapter, connection)
            if not done:
                yield adapter.rollback(connection)
            elif sender := self._needed_sender():
                yield (sender.commit_async if io.is_async else sender.commit)(self._published)
            else:
                yield adapter.commit(connection)
        except BaseException as error:
            self._explain(error, is_lost=(yield io.finish(self._discard(adapter, connection))))
            raise
        if self._source.pooled:
            yield io.finish(self._give_back(adapter, connection))
        else:
            self._kept = (adapter, connection)
        return done

    def _discard(self, adapter: Adapter, connection: object) -> Flow[bool]:
        """Roll back after an error and give the connection up. Return whether it was broken."""
        try:
            yield adapter.rollback(connection)
            return was_lost(adapter, connection)
        except Exception:  # noqa: BLE001 - only a broken connection cannot roll back
            return True
        finally:
            try:
                yield from self._give_back(adapter, connection)
            except Exception as error:  # noqa: BLE001 - the transaction's own error matters more
                _log_not_closed(error)

    def _give_back(self, adapter: Adapter, connection: object) -> Flow[None]:
        yield self._source.give_back(adapter, connection)

    def _needed_sender(self) -> Sender | None:
        return None if self._published is None or self._published.is_plain else self._sender

    def _explain(self, error: BaseException, *, is_lost: bool) -> None:
        """Raise ConnectionLost or SendFailed if that is why the transaction failed."""
        if not isinstance(error, Exception) or isinstance(error, _VERDICTS):
            return
        if is_lost:
            raise ConnectionLost(f"{type(error).__name__}: {error}") from error
        if self._published is not None and isinstance(error, TallyError) and error.retryable:
            raise SendFailed(str(error)) from error


def _may_retry(error: Exception) -> bool:
    return not isinstance(error, (ConnectionLost, *_VERDICTS)) and errors.is_conflict(error)


def _all_new(messages: Sequence[Message], claimed: int) -> bool:
    """Return whether all messages are new. Raises SplitBatch for a batch in which some are not."""
    if claimed != len(messages) > 1:
        raise SplitBatch
    return claimed == len(messages)


def _log_not_closed(error: Exception) -> None:
    log.info("A connection of the inbox could not be closed: %s: %s", type(error).__name__, error)
