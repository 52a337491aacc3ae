"""One worker's transactions in the consumer's database.

The handler's effect and the inbox row that proves it commit together, so a second delivery changes nothing. The
messages that the handler publishes on its connection commit with them.
"""

import asyncio
import logging
import time
from collections.abc import Callable, Generator, Sequence
from contextlib import AbstractContextManager, nullcontext, suppress
from functools import partial
from typing import Any, Protocol

from tallymq._base import flows
from tallymq._base.backoff import backoff_s
from tallymq._base.flows import Flow
from tallymq._db import errors, steps
from tallymq._db.adapter import Adapter, execute
from tallymq._db.durability import unsynced_file
from tallymq._db.guard import Guard, Policy
from tallymq._db.guard.undone import Undone, forbid_commit
from tallymq._db.sources import Source
from tallymq._db.steps import Plain
from tallymq._db.tables import is_refusal
from tallymq._inbox import bound as bounds
from tallymq._inbox import dead_letter_rows
from tallymq._inbox.causes import Cause, Held
from tallymq._inbox.copies import original_rows_of, rows_of, warn_if_different
from tallymq._inbox.horizon import Horizon, time_of
from tallymq._inbox.keepalive import KeepaliveRefused
from tallymq._inbox.key_locks import KeyLocks, SplitBatch
from tallymq._inbox.late_use import HandlerGuard, Lockout
from tallymq._inbox.read_only import ClosedConnections, is_on_replica
from tallymq._inbox.rows import InboxRows
from tallymq._inbox.session import Session
from tallymq._inbox.skip_horizons import Horizons, SkipHorizons
from tallymq._inbox.sql import pruning
from tallymq._inbox.sql.probes import probes_of
from tallymq._inbox.termination import Terminate, termination_of
from tallymq._inbox.watermarks import NamespaceChanged
from tallymq.exceptions import StaleAttempt, TallyError
from tallymq.types import Message, Postpone, Reject, Repeat, RetryLater

log = logging.getLogger("tallymq")

CONFLICT_RETRIES_MAX = 10
"""Retries of a transaction that hit a serialization failure or a deadlock."""
CONFLICT_PAUSE_S_MIN = 0.005
CONFLICT_PAUSE_S_MAX = 0.25

_GROUP_CURSOR = "tallymq_group"
_FAILED_AFTER_COMMIT = (
    "A handler of group %s has committed message %s by itself, and then failed with %s. The message counts as done, "
    "and what followed that commit is lost"
)


class HandlerTimeout(Exception):
    """A handler call took longer than `handler_timeout_s`."""


class EndedByHandler(SplitBatch):
    """Each message needs its own transaction, because the handler commits or relies on the effects of a commit.

    A real commit in a shared transaction would mark the other messages as done.
    """


class NeedsOwnSnapshot(EndedByHandler):
    """The handler reads after a lock or a write, and relies on a commit to have ended MySQL's previous snapshot."""


class _Repeat(Exception):
    """Raised to run the handler's transaction again at once: see `Guard.needs_repeat`."""


class ConnectionLost(Exception):
    """The database connection broke during the transaction. `__cause__` is the error that showed it."""


class ReadOnlyConnection(ConnectionLost):
    """The connection's server is not the primary, so the connection was given up."""


class SendFailed(Exception):
    """The broker could not store the handler's messages now. `__cause__` is the error that says why."""


_VERDICTS = (Reject, RetryLater, Postpone, HandlerTimeout)
"""The exceptions that decide the outcome of an attempt, whatever has happened to the transaction."""


class Sender(Protocol):
    """The client's part in a handler's transaction: it collects and sends the messages that the handler publishes."""

    policy: Policy
    """What the client's settings ask of the guard."""

    def collect(self, adapter: Adapter, connection: object, guard: Guard) -> AbstractContextManager[object]:
        """Take the messages that are published on this connection during the block."""

    def commit(self, published: Any, /) -> Flow[None]:  # noqa: ANN401 - the result of `collect`
        """Store the messages and commit the transaction."""

    def on_loop(self, request: Any, /) -> object:  # noqa: ANN401 - its own
        """Serve a request of `commit` on the event loop."""

    def from_thread(self, request: Any, /) -> object:  # noqa: ANN401 - its own
        """Serve a request of `commit` from a worker's thread."""


Body = Callable[[Adapter, Any], Flow[bool]]
"""The work inside a transaction, as a flow. It returns whether to commit."""
Call = Callable[[Any], object]
ReadAhead = Callable[[Sequence[Message]], Generator[steps.Statement, steps.Rows, bool]]
"""See `Interceptor.read_ahead`."""


class Inbox:
    """Runs the transactions of one worker.

    It is used on the worker's thread or, with `is_async`, on the event loop, where its methods return awaitables.
    """

    def __init__(
        self,
        source: Source,
        group: str,
        topic: str,
        sender: Sender | None = None,
        *,
        is_async: bool = False,
        takes_lists: bool = False,
        read_ahead: ReadAhead | None = None,
        may_be_abandoned: bool = False,
        bound: bounds.Bound | None = None,
    ) -> None:
        self._bound = bound or bounds.Bound()
        self._may_be_abandoned = may_be_abandoned
        self.terminate: Terminate | None = None
        """With `may_be_abandoned`, how another connection can end the transaction of the latest call."""
        self._source = source
        self._is_async = is_async
        self._takes_lists = takes_lists
        self._read_ahead = read_ahead
        self._sender = sender
        self._group = group
        self._topic = topic
        self._kept: tuple[Adapter, Any] | None = None
        self._lockout: Lockout | None = None
        """Set from the end of a handler until its connection is given back or used again."""
        self._between_calls: Callable[[], None] = lambda: None
        self._session = Session("")
        self._last_database = ""
        """On MySQL, the default database in the last handler's transaction. A pool's next connection may differ."""
        self._rows = InboxRows(group)
        self._cause = Cause()
        self._progress: tuple[InboxRows, int] | None = None
        """The last successful insert, and how many calls have begun after it."""
        self._expects_rollbacks = False
        """Whether the handler has rolled back before, and so gets a savepoint for each call."""
        self._duplicates: set[str] = set()
        """The duplicate-key errors of the previous run for the current messages: see `Attempt.duplicates`."""
        self._may_have_committed = False
        """Whether the handler may really have committed in its last run: see `Guard.may_have_committed`."""
        self._has_called = False
        """Whether the current transaction has got as far as the handler."""
        self._has_handler_failed = False
        """Whether the handler of the current transaction has failed, and so may have left work running."""
        self._published: object = None
        """The result of `Sender.collect`. It is None until the handler of the current transaction has returned."""
        self._horizon = Horizon(group, topic)
        self._skip_horizons = SkipHorizons(group, topic)
        self._older_rows: list[str] = []
        """After a duplicate, the ids of its inbox rows that are older than the message itself, and so need renewing."""
        self.key_locks = KeyLocks(group, topic)
        self.read_only = ClosedConnections()
        self.keeps_connection = False
        """Whether a connection may stay open between transactions, out of the other workers' reach."""
        self.conflicts = 0
        """How many deadlocks and serialization failures this worker has retried."""

    def handle(self, messages: Sequence[Message], *calls: Call) -> Any:  # noqa: ANN401 - a bool or an awaitable of one
        """Record the messages and run `call(db)` in one transaction. Return False if they were handled before.

        There is one call for all messages, or one call for each. Raises EndedByHandler if there are several calls and
        the handler may commit.
        """
        return self._drive(self._handle(messages, calls))

    def run(self, make: Callable[[str], Plain], commit: bool) -> Any:  # noqa: ANN401 - may be awaitable
        """Run the statements of `make(dialect)` in a transaction, then commit or roll back."""
        return self._drive(self._run(make, commit=commit))

    def close(self) -> Any:  # noqa: ANN401 - may be awaitable
        """Close the connection that is kept between transactions, if there is one."""
        return self._drive(self._close())

    def _drive(self, flow: Flow[Any]) -> object:
        if self._is_async:
            return flows.run_async(flow, None if self._sender is None else self._sender.on_loop)
        return flows.run(flow, None if self._sender is None else self._sender.from_thread)

    def _shielded(self, flow: Flow[Any]) -> object:
        """Run a flow to its end, even if the task is cancelled meanwhile."""
        return asyncio.shield(flows.run_async(flow)) if self._is_async else flows.run(flow)

    def _handle(self, messages: Sequence[Message], calls: Sequence[Call]) -> Flow[bool]:
        is_new = False

        def body(adapter: Adapter, connection: object, *, may_restart: bool) -> Flow[bool]:
            nonlocal is_new
            is_new = yield from execute(adapter, connection, self.record(adapter.dialect, messages))
            if not is_new:
                yield from execute(adapter, connection, self._skip(adapter.dialect, messages[0]))
                return True
            check = self._check_pruning(adapter.dialect, messages, may_restart=may_restart)
            if (yield from execute(adapter, connection, check)):
                return False
            yield from execute(adapter, connection, self._admit_repeats(adapter.dialect, messages))
            yield from execute(adapter, connection, self._session.read())
            if adapter.dialect == "mysql":
                self._last_database = self._session.namespace
            # With guard=False a handler may finish its transaction itself, and then reconnect. But not with a time
            # limit, which ends its connection so that the next attempt can run.
            may_reconnect = policy.only_watches and not self._may_be_abandoned
            try:
                with nullcontext() if may_reconnect else adapter.without_reconnects(connection):
                    yield from self._apply(adapter, connection, messages, calls)
            except Exception:
                # A rollback does not undo USE, and the connection may return to a pool.
                with suppress(Exception):
                    yield from execute(adapter, connection, self._session.restore_database())
                raise
            return True

        self._progress = None
        self._duplicates = set()
        self._may_have_committed = False
        if self._skip_horizons.is_due(messages):
            yield from self._exchange_skip_horizons(messages)
        policy = self._policy_for(messages)
        try:
            if not (yield from self._in_transaction(partial(body, may_restart=True), policy)):
                yield from self._in_transaction(partial(body, may_restart=False), policy)
        except Exception as error:
            yield from self._explain_failure(error, messages, is_group=len(calls) > 1)
            raise
        if not is_new and self._older_rows:
            yield from self._renew_rows(time_of(messages[0]))
        return is_new

    def _exchange_skip_horizons(self, messages: Sequence[Message]) -> Flow[None]:
        stored: Horizons = {}

        def exchange(dialect: str) -> Plain:
            nonlocal stored
            stored = yield from self._bound.run(dialect, self._skip_horizons.exchange(dialect, messages))

        yield from self._run(exchange, commit=True)
        self._skip_horizons.remember(stored)

    def _apply(
        self, adapter: Adapter, connection: object, messages: Sequence[Message], calls: Sequence[Call]
    ) -> Flow[None]:
        """Make the calls for messages that are recorded, and raise unless the transaction may commit."""
        if self._may_be_abandoned:
            self.terminate = termination_of(adapter.dialect, self._session.id, self._rows, messages[0].inbox_id)
        if has_cursor := len(calls) > 1 and adapter.dialect == "postgresql":
            yield adapter.execute(connection, steps.Statement(forbid_commit(_GROUP_CURSOR)))
        guard = yield from self._call(adapter, connection, messages, calls)
        if guard.history.has_rolled_back and len(calls) < len(messages):
            # The handler's rollback may have been meant for one message of the batch, but has undone the work of
            # the others too.
            raise SplitBatch
        yield from self._confirm(adapter, connection, messages, guard)
        if len(calls) > 1 and (yield from guard.transaction.needs_own_snapshots()):
            raise NeedsOwnSnapshot
        if len(calls) > 1 and (yield from guard.transaction.uses_temporary_tables()):
            raise EndedByHandler
        if has_cursor:
            yield adapter.execute(connection, steps.Statement(f"CLOSE {_GROUP_CURSOR}"))

    def _confirm(self, adapter: Adapter, connection: object, messages: Sequence[Message], guard: Guard) -> Flow[None]:
        """After the handler, raise unless the inbox row is still there and no watermark makes a delivery stale."""
        dialect = adapter.dialect
        columns = self.key_locks.watermarks.columns(dialect)
        try:
            # The rows were inserted together, so confirming one row confirms them all.
            found = yield from self._rows.confirm(adapter, connection, messages[0].inbox_id, guard, columns)
        except Exception as error:
            self.key_locks.watermarks.explain(dialect, error)
            raise
        yield from execute(
            adapter, connection, self.key_locks.check_watermarks(dialect, messages, self._session, found)
        )

    def _explain_failure(self, error: Exception, messages: Sequence[Message], *, is_group: bool) -> Flow[None]:
        """After a failure, raise SplitBatch if the messages must run one at a time.

        Log an error if the handler of a single message had committed before it failed.
        """
        may_have_committed = is_group or self._may_have_committed
        if may_have_committed and (yield from self._take_back_committed_rows(messages)):
            if is_group:
                raise EndedByHandler from error
            log.error(_FAILED_AFTER_COMMIT, self._group, messages[0].id, type(error).__name__)
        if isinstance(error, Held) and len(messages) > 1:
            raise SplitBatch from error

    def _call(
        self, adapter: Adapter, connection: object, messages: Sequence[Message], calls: Sequence[Call]
    ) -> Flow[Guard]:
        """Make the calls under a guard. Return the guard, which has stopped."""
        self._has_called = True
        bounds.current.set(self._bound)
        guard = HandlerGuard(adapter, connection, self._policy_for(messages))
        try:
            with (
                nullcontext() if self._sender is None else self._sender.collect(adapter, connection, guard) as published
            ):
                listeners = guard.link.hooks.listeners() if len(calls) > 1 else None
                for number, call in enumerate(calls):
                    if number:
                        yield from guard.transaction.flush(is_last=False)
                        self._between_calls()
                        adapter.expire(connection)
                    self._progress = (self._rows, number + 1)
                    self._set_cause(messages, number)
                    yield from guard.call(partial(call, connection))
                    self._cause.end_call()
                    if not guard.may_call_again:
                        break
                    if listeners is not None and listeners != guard.link.hooks.listeners():
                        # A listener that the handler has added to its `db` would also see the other messages' work.
                        raise EndedByHandler
                else:
                    yield from guard.finish()
        except Exception as error:
            # A Postpone is routine for a handler that polls, and must not cost a connection each time.
            self._has_handler_failed = not isinstance(error, Postpone) or guard.has_leftover_task
            guard.explain(error)
            if isinstance(error, Undone) or guard.attempt.cannot_share:
                self._adapt_to(guard)
            raise
        finally:
            self._may_have_committed = guard.may_have_committed
            guard.stop()
            self._lockout = Lockout(adapter, connection)
        self._adapt_to(guard)
        self._published = published
        return guard

    def _policy_for(self, messages: Sequence[Message]) -> Policy:
        policy = Policy() if self._sender is None else self._sender.policy
        return policy._replace(expects_rollbacks=self._expects_rollbacks, is_shared=len(messages) > 1)

    def _set_cause(self, messages: Sequence[Message], number: int) -> None:
        message = messages[number]
        if not self._takes_lists:
            name = message.original_outbox_id or message.id
            self._cause.set(self._group, name, repeat=message.repeat, rerun_ms=message.rerun_time_ms)
        elif len(messages) == 1:
            # The messages of a batch handler get no derived ids, because another run may group the incoming messages
            # differently.
            self._cause.set(repeat=message.repeat)
        else:
            # `skip_held` is never set for a batch, since it may also have new messages, whose output must be sent.
            self._cause.set(repeat=Repeat(repair_ms=max(each.repeat.repair_ms for each in messages)))

    def _adapt_to(self, guard: Guard) -> None:
        if guard.attempt.cannot_share:
            raise EndedByHandler
        if guard.attempt.needs_repeat(self._duplicates):
            self._expects_rollbacks = True
            self._duplicates = guard.attempt.duplicates
            raise _Repeat

    def _renew_rows(self, time_ms: int) -> Flow[None]:
        """Advance the time of a duplicate's inbox rows to the duplicate's own time.

        Otherwise the rows could be pruned while the duplicate is still newer than the horizon. A further delivery of it
        would then seem new, and a reconciliation would report it as lost.
        """
        try:
            yield from self._run(lambda _dialect: pruning.renew(self._group, self._older_rows, time_ms), commit=True)
        except Exception as error:
            if not is_refusal(error):
                raise
            log.warning(
                "The inbox row of a duplicate cannot be renewed. To prune safely, grant UPDATE on tallymq_inbox"
            )

    def _take_back_committed_rows(self, messages: Sequence[Message]) -> Flow[bool]:
        """After a failure, return whether the handler has really committed, out of the guard's sight.

        Such a commit has also committed the inbox rows of messages whose call had not begun. Those rows are deleted, so
        that the messages are handled later.
        """
        if self._progress is None:
            return False
        rows, begun = self._progress

        def body(adapter: Adapter, connection: object) -> Flow[bool]:
            if has_committed := (yield from execute(adapter, connection, rows.has_row(messages[0].inbox_id))):
                not_begun = messages[begun:]
                named = rows_of(not_begun) + original_rows_of(not_begun) + dead_letter_rows.shared_rows_of(not_begun)
                yield from execute(adapter, connection, rows.delete([name for name, _ in named]))
            return has_committed

        with suppress(Exception):
            return (yield from self._in_transaction(body))
        return False

    def _run(self, make: Callable[[str], Plain], *, commit: bool) -> Flow[bool]:
        def body(adapter: Adapter, connection: object) -> Flow[bool]:
            yield from execute(adapter, connection, make(adapter.dialect))
            return commit

        return self._in_transaction(body)

    def _close(self) -> Flow[None]:
        self.keeps_connection = False
        self._lift_lockout()
        if self._source.close_kept is not None:
            with suppress(Exception):
                self._source.close_kept()
        if self._kept is not None:
            (adapter, connection) = self._kept
            self._kept = None
            try:
                yield adapter.close(connection)
            except Exception as error:  # noqa: BLE001 - the connection is discarded either way
                _log_not_closed(error)

    def record(self, dialect: str, messages: Sequence[Message]) -> Generator[steps.Statement, steps.Rows, bool]:
        """Insert the inbox rows and lock the keys. Return whether all are new.

        Raises Blocked, SplitBatch and StaleAttempt.
        """
        probes = probes_of(self._group, self._topic, messages)
        return self._bound.run(dialect, self._record(dialect, messages), is_first=True, probes=probes)

    def _record(self, dialect: str, messages: Sequence[Message]) -> Generator[steps.Statement, steps.Rows, bool]:
        named = rows_of(messages)
        self._session = Session(dialect, needs_id=self._may_be_abandoned, presumed_database=self._last_database)
        self._rows = InboxRows(self._group, self._session)
        if dialect == "postgresql" and len(messages) == 1 and messages[0].attempt_token:
            insert = self._rows.insert_on_postgresql(named)
            may_commit = self._policy_for(messages).only_watches
            return (
                yield from self.key_locks.take_with_insert(
                    messages[0], insert, len(named), self._session, may_commit=may_commit
                )
            )
        new_count = yield from self._rows.insert(dialect, named)
        first = _all_new(messages, new_count - (len(named) - len(messages)))
        if first:
            yield from self.key_locks.take(dialect, messages, self._session)
        return first

    def _check_pruning(
        self, dialect: str, messages: Sequence[Message], *, may_restart: bool
    ) -> Generator[steps.Statement, steps.Rows, bool]:
        """Raise Pruned if a message may only seem new. Return whether to restart: see `Horizon.check`."""
        must_restart = yield from self._horizon.check(dialect, messages, self._rows.time_ms, may_restart=may_restart)
        if may_restart and dialect == "mysql" and self._read_ahead is not None:
            must_restart |= yield from self._read_ahead(messages)
        return must_restart

    def _admit_repeats(self, dialect: str, messages: Sequence[Message]) -> Plain:
        """Insert the further rows of new messages that the group may have had before. Raises RejectedBefore."""
        rows = InboxRows(self._group, time_ms=self._rows.time_ms)
        if originals := original_rows_of(messages):
            yield from self._bound.run(dialect, rows.insert(dialect, originals))
        if tested := dead_letter_rows.possible_returns(messages):
            refuse = dead_letter_rows.refuse(dialect, rows, tested, is_batch=len(messages) > 1)
            yield from self._bound.run(dialect, refuse)
        self._skip_horizons.refuse(messages)

    def _skip(self, dialect: str, duplicate: Message) -> Plain:
        """Run the statements that a duplicate gets in place of its handler."""
        ids = [name for name in (duplicate.inbox_id, duplicate.outbox_id) if name]
        self._older_rows = yield from pruning.older_than(self._group, ids, time_of(duplicate))
        yield from warn_if_different(self._group, duplicate)
        yield from self._rows.replicate_reads(dialect, duplicate)

    def _in_transaction(self, body: Body, policy: Policy | None = None) -> Flow[bool]:
        """Run `body` in a transaction, and commit if it returns True. Retry after a conflict.

        `policy` is that of the guard, if `body` creates one.

        Raises ConnectionLost if the connection broke, and SendFailed if the messages could not be stored for now.
        """
        for retry in range(CONFLICT_RETRIES_MAX):
            try:
                return (yield from self._try_transaction(body, policy))
            except _Repeat, NamespaceChanged, KeepaliveRefused:
                continue
            except Exception as error:
                if not _may_retry(error):
                    raise
            self.conflicts += 1
            yield (asyncio.sleep if self._is_async else time.sleep)(
                backoff_s(retry, CONFLICT_PAUSE_S_MIN, CONFLICT_PAUSE_S_MAX)
            )
        return (yield from self._try_transaction(body, policy))

    def _try_transaction(self, body: Body, policy: Policy | None) -> Flow[bool]:
        with self._source.around_transaction() as self._between_calls:
            return (yield from self._transact(body, policy))

    def _transact(self, body: Body, policy: Policy | None) -> Flow[bool]:
        adapter, connection = self._kept or (
            yield (self._source.open_async if self._is_async else self._source.open_blocking)()
        )
        self._kept = None
        self._lift_lockout()
        self._published = None
        self._has_called = False
        self._has_handler_failed = False
        try:
            if policy is not None:
                adapter.prepare(policy)
            yield adapter.begin(connection)
            self.keeps_connection = not self._source.pooled or self._source.close_kept is not None
            self._cause.set()
            with self._cause.on(connection):
                done = yield from body(adapter, connection)
                file = (yield from execute(adapter, connection, unsynced_file(adapter.dialect))) if done else ""
                if not done:
                    yield adapter.rollback(connection)
                elif self._sender is not None and self._published is not None:
                    yield from self._sender.commit(self._published)
                else:
                    yield adapter.commit(connection)
            if file:
                yield adapter.sync(file)
        except BaseException as error:
            self._explain(error, loss=(yield self._shielded(self._discard(adapter, connection, error))))
            raise
        self.read_only.clear()
        if self._source.pooled:
            yield self._shielded(self._give_back(adapter, connection))
        else:
            self._kept = (adapter, connection)
        return done

    def _discard(self, adapter: Adapter, connection: object, cause: BaseException) -> Flow[type[ConnectionLost] | None]:
        """Roll back after an error and give the connection up. Return the error to raise if it was of no use.

        A blocked insert keeps the connection, because no handler has used it, and hundreds of such inserts may follow.
        A handler that has postponed its message keeps it too.
        """
        try:
            if (yield from is_on_replica(adapter, connection, cause, has_called=self._has_called)):
                yield from self._invalidate(adapter, connection)
                return ReadOnlyConnection
            yield adapter.rollback(connection)
            if adapter.was_lost(connection):
                return ConnectionLost
            is_blocked = isinstance(cause, bounds.Blocked) and not self._has_called
            is_postponed = isinstance(cause, Postpone) and not self._has_handler_failed
            if (is_blocked or is_postponed) and not self._source.pooled:
                self._kept = (adapter, connection)
        except Exception:  # noqa: BLE001 - only a broken connection cannot roll back
            return ConnectionLost
        finally:
            self.keeps_connection &= self._source.close_kept is not None or self._kept is not None
            try:
                if self._has_handler_failed:
                    self._source.retire(connection)
                if self._kept is None:
                    yield from self._give_back(adapter, connection)
            except Exception as error:  # noqa: BLE001 - the transaction's own error matters more
                _log_not_closed(error)
        return None

    def _invalidate(self, adapter: Adapter, connection: object) -> Flow[None]:
        """Keep a read-only connection from being used again. A new one may reach the new primary."""
        if not (self._source.pooled or adapter.can_invalidate):
            self.read_only.add(connection)
        with suppress(Exception):
            yield self._source.invalidate(adapter, connection)
        # This ends an ORM's block. A driver whose connection is closed raises instead.
        with suppress(Exception):
            yield adapter.rollback(connection)

    def _give_back(self, adapter: Adapter, connection: object) -> Flow[None]:
        self._lift_lockout()
        yield self._source.give_back(adapter, connection)

    def _lift_lockout(self) -> None:
        if self._lockout is not None:
            self._lockout.lift()
            self._lockout = None

    def _explain(self, error: BaseException, *, loss: type[ConnectionLost] | None) -> None:
        """Raise ConnectionLost or SendFailed if that is why the transaction failed."""
        if not isinstance(error, Exception) or isinstance(error, _VERDICTS):
            return
        if loss is not None:
            raise loss(f"{type(error).__name__}: {error}") from error
        is_of_sending = self._published is not None and not isinstance(error, StaleAttempt)
        if is_of_sending and isinstance(error, TallyError) and error.retryable:
            raise SendFailed(str(error)) from error


def _may_retry(error: Exception) -> bool:
    return not isinstance(error, (ConnectionLost, *_VERDICTS)) and errors.is_conflict(error)


def _all_new(messages: Sequence[Message], new_count: int) -> bool:
    """Return whether all messages are new. Raises SplitBatch for a batch in which some are not."""
    if new_count != len(messages) > 1:
        raise SplitBatch
    return new_count == len(messages)


def _log_not_closed(error: Exception) -> None:
    log.info("A connection of the inbox could not be closed: %s: %s", type(error).__name__, error)
