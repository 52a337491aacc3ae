"""The client's operations, written once as generators that both Tally and AsyncTally drive.

A flow yields `EngineCall` to run on the engine's loop and `DatabaseCall` to run in the caller's context.

A marker row is reliable because of this order: store the half messages, write the markers as the last statements,
COMMIT, send the decisions. The check resolves a failure at any step. If the half messages cannot be stored and the
client has a fallback, outbox rows are written instead of markers. A half message that was stored after all then has no
marker, and its check rolls it back. In outbox mode the rows are all that is written.
"""

from __future__ import annotations

import asyncio
import inspect
import itertools
import logging
from collections.abc import Awaitable, Callable, Generator
from dataclasses import dataclass
from typing import Any, TypeVar

from tallymq._base import tracing
from tallymq._base.records import Outgoing, numbered, with_header
from tallymq._db import outbox, status, steps, undone
from tallymq._db.adapter import (
    Adapter,
    begin_async,
    detects_rollback,
    drive,
    drive_async,
    has_savepoints,
    reads_mark_with_markers,
)
from tallymq._db.identity import identify
from tallymq._db.savepoints import Savepoints, Stop
from tallymq._produce.batcher import HalfHandle
from tallymq._produce.claims import Claim
from tallymq._runtime.runtime import Runtime
from tallymq._transactions.outbox import Deferred
from tallymq.exceptions import ClosedError, ConfigurationError, SimulatedCrash, TallyError
from tallymq.proto.headers import PG_XACT_HEADER
from tallymq.types import DeliveryPath, Receipt

log = logging.getLogger("tallymq")

Result = TypeVar("Result")


@dataclass(frozen=True, slots=True)
class EngineCall:
    """A call to run on the engine's loop."""

    run: Callable[[Runtime], Awaitable[Any]]
    is_notice: bool = False
    """Whether a caller on another thread may go on without waiting. Later calls still start after this one."""
    is_needed: Callable[[Runtime], bool] | None = None
    """A thread-safe test that lets a caller on another thread skip the call, and the switch to the loop."""

    def on(self, runtime: Runtime) -> Awaitable[Any]:
        """Start the call. Raises ClosedError, since a closed engine would retry until the timeout."""
        if runtime.engine.closed:
            raise ClosedError("The client is closed.")
        return self.run(runtime)


@dataclass(frozen=True, slots=True)
class DatabaseCall:
    """A call on the caller's database connection. With an async adapter it may return an awaitable."""

    run: Callable[[], Any]


OPEN = EngineCall(lambda _runtime: asyncio.sleep(0), is_needed=lambda _runtime: False)
"""Only makes sure that the runtime is open."""

Flow = Generator[EngineCall | DatabaseCall, Any, Result]


class Work:
    """One database transaction and its messages."""

    def __init__(self, adapter: Adapter, connection: Any, timeout_s: float, by_status: bool, outbox_group: str) -> None:  # noqa: ANN401 - a driver's
        self.adapter = adapter
        self.connection = connection
        self.timeout_s = timeout_s
        self.by_status = by_status
        """Whether checks use pg_xact_status instead of a marker row."""
        self.outbox_group = outbox_group
        """In outbox mode, the producer group; otherwise empty."""
        self.outgoing: list[Outgoing] = []
        self.opened: dict[int, HalfHandle] = {}
        self.delivery_path: DeliveryPath | None = None
        self.is_of_handler = False
        """True for a handler's transaction. The inbox begins it, and checks that it has not been rolled back."""
        self.has_failed_savepoint = False
        """True if a savepoint could not be ended. What a commit would keep is then unknown."""
        self.unawaited_starts = 0
        """Calls of `AsyncSaga.start` that were not awaited. A commit would keep the work, but lose its saga."""
        self._stop_following: Stop | None = None

    def add(self, message: Outgoing) -> None:
        """Queue a message. Rolling back a savepoint that is open now withdraws it."""
        if self._stop_following is None and has_savepoints(self.adapter):
            self._stop_following = self.adapter.follow_savepoints(self.connection, Savepoints.over(self.outgoing))
        self.outgoing.append(tracing.created(message))

    @property
    def is_plain(self) -> bool:
        """Whether the driver's own commit is all that it takes to finish."""
        return not self.outgoing and not self.has_failed_savepoint and not self.unawaited_starts

    def close(self) -> None:
        """Stop following savepoints: the application's part of the transaction is over."""
        if self._stop_following is not None:
            self._stop_following()

    @property
    def handles(self) -> list[HalfHandle]:
        """The stored half messages, in publishing order."""
        return [self.opened[number] for number in sorted(self.opened)]


def run(flow: Flow[Result], on_engine: Callable[[EngineCall], object]) -> Result:
    """Run a flow to its end: database calls on this thread, and engine calls through `on_engine`, which blocks."""
    try:
        call = next(flow)
        while True:
            try:
                value = on_engine(call) if isinstance(call, EngineCall) else call.run()
            except BaseException as error:  # noqa: BLE001 - the flow handles it
                call = flow.throw(error)
            else:
                call = flow.send(value)
    except StopIteration as stop:
        result: Result = stop.value
        return result


async def run_async(flow: Flow[Result], runtime: Runtime) -> Result:
    """Run a flow to its end on the engine's loop."""
    try:
        call = next(flow)
        while True:
            try:
                value = call.on(runtime) if isinstance(call, EngineCall) else call.run()
                if inspect.isawaitable(value):
                    value = await value
            except BaseException as error:  # noqa: BLE001 - the flow handles it
                call = flow.throw(error)
            else:
                call = flow.send(value)
    except StopIteration as stop:
        result: Result = stop.value
        return result


def on_engine(run: Callable[[Runtime], Awaitable[Result]]) -> Flow[Result]:
    """Run one coroutine on the engine's loop."""
    result: Result = yield EngineCall(run)
    return result


def open_runtime() -> Flow[None]:
    """Open the runtime on first use. That checks the tables, and starts the relay."""
    yield OPEN


def topic_exists(topic: str) -> Flow[None]:
    """Have the relay, if there is one, ship the rows that were committed before their topic was created."""
    yield EngineCall(lambda runtime: runtime.retry_topic(topic))


@tracing.flow("publish")
def publish(message: Outgoing, timeout_s: float) -> Flow[Receipt]:
    """Store a message that is visible at once."""
    receipt: Receipt = yield EngineCall(lambda runtime: runtime.engine.publish(message, timeout_s))
    return receipt


@tracing.flow("prepare")
def prepare(message: Outgoing, timeout_s: float, claim: Claim) -> Flow[HalfHandle]:
    """Store a half message that the caller will decide. No check decides it while `claim` is alive."""
    handle: HalfHandle = yield EngineCall(lambda runtime: runtime.prepare_claimed(message, timeout_s, claim))
    return handle


@tracing.flow("decide")
def decide(handle: HalfHandle, commit: bool, timeout_s: float) -> Flow[None]:
    """Decide a half message."""
    yield EngineCall(lambda runtime: runtime.engine.decide(handle, commit, timeout_s))


def begin(work: Work) -> Flow[None]:
    """Begin the application's database transaction."""
    if (yield DatabaseCall(lambda: work.adapter.in_transaction(work.connection))):
        raise ConfigurationError(
            "The connection is in a transaction already.",
            hint="Commit or roll back first: the block must contain the whole transaction.",
        )
    # An adapter that cannot detect an implicit rollback needs a savepoint to reveal one.
    mark = None if detects_rollback(work.adapter) else undone.mark()
    if work.adapter.is_async:
        yield DatabaseCall(lambda: begin_async(work.adapter, work.connection, mark))
        return
    yield DatabaseCall(lambda: work.adapter.begin(work.connection))
    if mark is not None:
        try:
            yield from _write(work, mark)
        except BaseException:
            yield from _roll_back(work)
            raise


class Savepoint:
    """A savepoint on a driver that has no API for them."""

    _numbers = itertools.count(1)

    def __init__(self, work: Work) -> None:
        self._work = work
        self._name = f"tallymq_{next(self._numbers)}"
        self._position = len(work.outgoing)

    def begin(self) -> Flow[None]:
        """Set the savepoint."""
        yield from _write(self._work, self._statements("SAVEPOINT"))

    def end(self, *, roll_back: bool) -> Flow[None]:
        """Release the savepoint, or roll it back. If that fails, the transaction can no longer commit."""
        work = self._work
        if roll_back:
            del work.outgoing[self._position :]
        try:
            yield from _write(work, self._statements(*["ROLLBACK TO SAVEPOINT"] * roll_back, "RELEASE SAVEPOINT"))
        except BaseException as error:
            work.has_failed_savepoint = True
            # The caller must see the error that caused the rollback, such as a deadlock that ended the transaction.
            if not roll_back or not isinstance(error, Exception):
                raise

    def _statements(self, *verbs: str) -> steps.Plain:
        for verb in verbs:
            yield steps.Statement(f"{verb} {self._name}")


def _require_not_undone(work: Work) -> Flow[None]:
    """Raise ConfigurationError if the database has already rolled back the work that the messages describe."""
    adapter = work.adapter
    if work.is_of_handler:
        return
    if not detects_rollback(adapter):
        yield from _write(work, undone.need_mark())
    elif (yield DatabaseCall(lambda: adapter.is_undone(work.connection))):
        raise undone.undone()


def require_checkers_database(work: Work) -> Flow[None]:
    """Raise ConfigurationError if a check would not find a handler's commit, and would roll its messages back."""
    own = yield from _write(work, identify(work.adapter.dialect, work.by_status))
    if own != (yield EngineCall(lambda runtime: runtime.identify_checker())):
        raise ConfigurationError(
            "The handler has published on its db, but its inbox is another database or schema than checker=. The "
            "messages would be lost if the process died, so the transaction was rolled back.",
            hint="Run this handler on a client whose checker= is the inbox's database, with a group= of its own.",
        )


@tracing.flow("store")
def store(work: Work) -> Flow[None]:
    """Store the half messages and write their markers.

    On an error the half messages are rolled back. Rolling back the database is left to the caller.
    """
    try:
        has_mark = not work.by_status and not work.is_of_handler
        checks_later = has_mark and reads_mark_with_markers(work.adapter, work.connection)
        if not checks_later:
            yield from _require_not_undone(work)
        if work.outbox_group:
            yield OPEN
            yield from defer(work, work.outbox_group, checks_mark=checks_later)
            return
        if work.by_status:
            yield from _note_status(work)
        try:
            yield EngineCall(lambda runtime: runtime.prepare_all(work.outgoing, work.timeout_s, work.opened))
        except Deferred as deferred:
            yield from rolled_back(work)
            work.opened.clear()
            yield from defer(work, deferred.group, checks_mark=checks_later)
            return
        work.delivery_path = DeliveryPath.SERVICE
        if work.by_status:
            return
        ids = [handle.id for handle in work.handles]
        yield from _insert(work, steps.write_markers(ids), checks_mark=checks_later)
    except SimulatedCrash:
        # A crashed process would send no rollback.
        yield from leave_to_check(work)
        raise
    except BaseException:
        yield from rolled_back(work)
        raise


def defer(work: Work, group: str, *, checks_mark: bool = False) -> Flow[None]:
    """Write the messages to the outbox table."""
    yield from _insert(work, outbox.defer(group, [numbered(each) for each in work.outgoing]), checks_mark=checks_mark)
    work.delivery_path = DeliveryPath.OUTBOX


def _insert(work: Work, inserts: steps.Plain, *, checks_mark: bool) -> Flow[None]:
    """Run the transaction's last inserts. With `checks_mark`, their round trip also shows that it was not undone."""
    if not checks_mark:
        yield from _write(work, inserts)
    elif not (yield from _write(work, undone.insert_and_read_mark(inserts))):
        yield from _require_not_undone(work)


def _note_status(work: Work) -> Flow[None]:
    """Add a header with the PostgreSQL transaction id to each message."""
    status.need_postgresql(work.adapter.dialect)
    run = drive_async if work.adapter.is_async else drive
    header = yield DatabaseCall(lambda: run(work.adapter, work.connection, status.current()))
    work.outgoing = [with_header(each, PG_XACT_HEADER, header) for each in work.outgoing]


def _write(work: Work, statements: Generator[steps.Statement, steps.Rows, Result]) -> Flow[Result]:
    """Run statements in the application's transaction."""
    run = drive_async if work.adapter.is_async else drive
    result: Result = yield DatabaseCall(lambda: run(work.adapter, work.connection, statements))
    return result


def finish(work: Work) -> Flow[None]:
    """Commit the application's database transaction together with its messages."""
    # Only an SQLAlchemy session has flush().
    flush = getattr(work.connection, "flush", None) if work.outgoing else None
    if work.has_failed_savepoint:
        yield from _roll_back(work)
        raise undone.undone()
    if work.unawaited_starts:
        yield from _roll_back(work)
        raise ConfigurationError("A saga's start() was not awaited, so the transaction was rolled back.")
    if work.outgoing:
        try:
            if flush is not None:
                # Flush now, so that its errors occur while certainly nothing has committed.
                yield DatabaseCall(flush)
            yield from store(work)
        except BaseException:
            yield from _roll_back(work)
            raise
    try:
        yield DatabaseCall(lambda: work.adapter.commit(work.connection))
    except BaseException as error:
        try:
            yield from _roll_back(work)
        finally:
            # Even if the rollback is cancelled: no check can decide a transaction that stays open in this process.
            yield from _commit_failed(work, error, is_session=flush is not None)
        raise
    if work.outgoing:
        yield from committed(work)


def _commit_failed(work: Work, error: BaseException, *, is_session: bool) -> Flow[None]:
    # A session can fail after the connection with the markers has committed, in another engine or a listener.
    if is_session or work.adapter.is_ambiguous(error):
        log.warning("The database's commit failed in doubt (%s); the check will find out", type(error).__name__)
        yield from leave_to_check(work)
    else:
        yield from rolled_back(work)


def committed(work: Work) -> Flow[None]:
    """Send the commits, unless the session only joined an outer transaction that is still open."""
    if _is_within_another(work.connection):
        yield from leave_to_check(work)
    else:
        # Without half messages, the call only wakes the relay.
        is_needed = None if work.opened else lambda runtime: not runtime.is_relay_woken
        yield from _report(work, EngineCall(lambda runtime: runtime.committed(work.handles), True, is_needed))


def rolled_back(work: Work) -> Flow[None]:
    """Send the rollbacks: the database certainly did not commit."""
    yield from _report(work, EngineCall(lambda runtime: runtime.rolled_back(work.handles)))


def leave_to_check(work: Work) -> Flow[None]:
    """Leave the transaction to the check: the database outcome is unknown here."""
    yield from _report(work, EngineCall(lambda runtime: runtime.leave_to_check(work.handles)))


def _report(work: Work, end: EngineCall) -> Flow[None]:
    """Tell the engine how a database transaction ended.

    A TallyError is logged, not raised. Raising would suggest that nothing happened although the database may have
    committed, or would hide the original error.
    """
    try:
        yield end
    except TallyError as error:
        if work.opened:
            log.warning("The outcome of a database transaction could not be sent; the check will find out: %s", error)


def _is_within_another(connection: Any) -> bool:  # noqa: ANN401 - a driver's connection
    """Return whether a session has committed inside an outer transaction that is still open.

    An SQLAlchemy session bound to a connection, not an engine, joins that connection's transaction and does not end it.
    """
    get_bind = getattr(connection, "get_bind", None)
    in_transaction = None if get_bind is None else getattr(get_bind(), "in_transaction", None)
    return in_transaction is not None and in_transaction()


def abandon(work: Work) -> Flow[None]:
    """Roll back the application's database transaction. Nothing has been sent."""
    yield from _roll_back(work)


def _roll_back(work: Work) -> Flow[None]:
    try:
        yield DatabaseCall(lambda: work.adapter.rollback(work.connection))
    except Exception as error:  # noqa: BLE001 - the caller must see the original error
        log.info("The database's rollback failed too: %s: %s", type(error).__name__, error)
