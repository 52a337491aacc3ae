"""Each conversation once, as a generator of calls; Tally and AsyncTally drive them in their two ways.

    Ask   runs on the engine's loop: a function of the runtime that returns an awaitable
    Do    runs where the caller is: a function that may return an awaitable on async stacks

The order that makes the marker row tell the truth: halves stored -> marker rows as the last statements -> COMMIT ->
decisions sent. Whatever breaks in between, the check finds out. Where halves cannot be stored and the client has a
fallback, the messages themselves take the place of their markers: a half that was stored all the same has none, and its
check rolls it back.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Generator
from dataclasses import dataclass
from typing import Any, TypeVar

from tallymq._base.records import PG_XACT_HEADER, Outgoing, numbered, with_header
from tallymq._produce.batcher import HalfHandle
from tallymq._produce.claims import Claim
from tallymq._runtime.runtime import Runtime
from tallymq._transactions.outbox import Deferred
from tallymq.databases import outbox, status, steps, undone
from tallymq.databases.stack import Noticing, Stack, begin_async, drive, drive_async
from tallymq.exceptions import ClosedError, ConfigurationError, SimulatedCrash, TallyError
from tallymq.types import Receipt, Way

log = logging.getLogger("tallymq")

Result = TypeVar("Result")


@dataclass(frozen=True, slots=True)
class Ask:
    """Something of the engine."""

    run: Callable[[Runtime], Awaitable[Any]]

    def on(self, runtime: Runtime) -> Awaitable[Any]:
        """Ask it. Raises ClosedError: an engine that has ended would look for the service until the time is over."""
        if runtime.engine.closed:
            raise ClosedError("The client is closed.")
        return self.run(runtime)


@dataclass(frozen=True, slots=True)
class Do:
    """Something of the caller's database."""

    run: Callable[[], Any]


Flow = Generator[Ask | Do, Any, Result]


class Work:
    """One database transaction and its messages."""

    def __init__(self, stack: Stack, connection: Any, timeout_s: float, by_status: bool = False) -> None:  # noqa: ANN401 - a driver's connection
        self.stack = stack
        self.connection = connection
        self.timeout_s = timeout_s
        self.by_status = by_status
        """True if PostgreSQL's own status of the transaction stands for a marker."""
        self.outgoing: list[Outgoing] = []
        self.opened: dict[int, HalfHandle] = {}
        self.way: Way | None = None

    @property
    def handles(self) -> list[HalfHandle]:
        """The halves stored, in the order of publishing."""
        return [self.opened[number] for number in sorted(self.opened)]


def publish(message: Outgoing, timeout_s: float) -> Flow[Receipt]:
    """Store a message that is visible at once."""
    receipt: Receipt = yield Ask(lambda runtime: runtime.engine.publish(message, timeout_s))
    return receipt


def prepare(message: Outgoing, timeout_s: float, claim: Claim) -> Flow[HalfHandle]:
    """Store a half message that the caller will decide; while `claim` exists no check does."""
    handle: HalfHandle = yield Ask(lambda runtime: runtime.prepare_by_hand(message, timeout_s, claim))
    return handle


def decide(handle: HalfHandle, commit: bool, timeout_s: float) -> Flow[None]:
    """Decide a half message."""
    yield Ask(lambda runtime: runtime.engine.decide(handle, commit, timeout_s))


def begin(work: Work) -> Flow[None]:
    """Open the user's database transaction."""
    if (yield Do(lambda: work.stack.in_transaction(work.connection))):
        raise ConfigurationError(
            "The connection is in a transaction already.",
            hint="Commit or roll back first: what is committed here must be what happened here.",
        )
    # Only a mark in the transaction shows a stack that does not notice it that the database undid it.
    mark = None if isinstance(work.stack, Noticing) else undone.mark()
    if work.stack.is_async:
        yield Do(lambda: begin_async(work.stack, work.connection, mark))
        return
    yield Do(lambda: work.stack.begin(work.connection))
    if mark is not None:
        try:
            yield from _write(work, mark)
        except BaseException:
            yield from _roll_back(work)
            raise


def _need_whole(work: Work) -> Flow[None]:
    """Raise ConfigurationError where the database undid what the messages tell of."""
    stack = work.stack
    if not isinstance(stack, Noticing):
        yield from _write(work, undone.need_mark())
    elif (yield Do(lambda: stack.is_undone(work.connection))):
        raise undone.undone()


def store(work: Work) -> Flow[None]:
    """Store the halves and write their markers. On an error nothing is left to decide; the database is the caller's."""
    try:
        yield from _need_whole(work)
        if work.by_status:
            yield from _note_status(work)
        try:
            yield Ask(lambda runtime: runtime.prepare_all(work.outgoing, work.timeout_s, work.opened))
        except Deferred as deferred:
            yield from rolled_back(work)
            work.opened.clear()
            yield from defer(work, deferred.group)
            return
        work.way = Way.SERVICE
        if work.by_status:
            return
        ids = [handle.id for handle in work.handles]
        yield from _write(work, steps.write_markers(ids))
    except SimulatedCrash:
        # Whoever is gone says nothing to anybody.
        yield from left_to_check(work)
        raise
    except BaseException:
        yield from rolled_back(work)
        raise


def defer(work: Work, group: str) -> Flow[None]:
    """Write the messages themselves into the outbox of the database."""
    work.way = Way.OUTBOX
    yield from _write(work, outbox.defer(group, [numbered(each) for each in work.outgoing]))


def _note_status(work: Work) -> Flow[None]:
    """Let the halves say by which number PostgreSQL knows the transaction."""
    status.need_postgresql(work.stack.dialect)
    run = drive_async if work.stack.is_async else drive
    told = yield Do(lambda: run(work.stack, work.connection, status.current()))
    work.outgoing = [with_header(each, PG_XACT_HEADER, told) for each in work.outgoing]


def _write(work: Work, statements: steps.Plain) -> Flow[None]:
    """Run statements in the user's transaction."""
    run = drive_async if work.stack.is_async else drive
    yield Do(lambda: run(work.stack, work.connection, statements))


def finish(work: Work) -> Flow[None]:
    """Commit the user's database transaction, with its messages."""
    # Only an SQLAlchemy session has this.
    flush = getattr(work.connection, "flush", None) if work.outgoing else None
    if work.outgoing:
        try:
            if flush is not None:
                # What fails of it fails here, where nothing has committed.
                yield Do(flush)
            yield from store(work)
        except BaseException:
            yield from _roll_back(work)
            raise
    try:
        yield Do(lambda: work.stack.commit(work.connection))
    except BaseException as error:
        try:
            yield from _roll_back(work)
        finally:
            # Also where that is cancelled, too: a transaction that is open here for ever is decided by no check.
            yield from _commit_failed(work, error, is_session=flush is not None)
        raise
    if work.outgoing:
        yield from committed(work)


def _commit_failed(work: Work, error: BaseException, *, is_session: bool) -> Flow[None]:
    # A session may fail after the connection with the markers committed: another of its engines, or a listener.
    if is_session or work.stack.is_ambiguous(error):
        log.warning("The database's commit failed in doubt (%s); the check will find out", type(error).__name__)
        yield from left_to_check(work)
    else:
        yield from rolled_back(work)


def committed(work: Work) -> Flow[None]:
    """The connection or session has committed: say so, if that was the database's commit."""
    if _is_within_another(work.connection):
        yield from left_to_check(work)
    else:
        yield from _tell(work, lambda runtime: runtime.committed(work.handles))


def rolled_back(work: Work) -> Flow[None]:
    """The database certainly did not commit."""
    yield from _tell(work, lambda runtime: runtime.rolled_back(work.handles))


def left_to_check(work: Work) -> Flow[None]:
    """Nobody here knows whether the database commits: the marker rows will tell."""
    yield from _tell(work, lambda runtime: runtime.left_to_check(work.handles))


def _tell(work: Work, end: Callable[[Runtime], Awaitable[None]]) -> Flow[None]:
    """Tell the engine how a database transaction ended.

    An error of ours is not raised. It would say that nothing happened, where the database may have committed, or hide
    what went wrong first.
    """
    try:
        yield Ask(end)
    except TallyError as error:
        if work.opened:
            log.warning("How a database transaction ended cannot be told; the check will find out: %s", error)


def _is_within_another(connection: Any) -> bool:  # noqa: ANN401 - a driver's connection
    """Tell whether a session has committed, and the transaction that its connection was in before is still open.

    An SQLAlchemy session on a connection, and not on an engine, joins what is open there; whoever opened that ends it.
    """
    get_bind = getattr(connection, "get_bind", None)
    in_transaction = None if get_bind is None else getattr(get_bind(), "in_transaction", None)
    return in_transaction is not None and in_transaction()


def abandon(work: Work) -> Flow[None]:
    """Roll the user's database transaction back; nothing was sent."""
    yield from _roll_back(work)


def _roll_back(work: Work) -> Flow[None]:
    try:
        yield Do(lambda: work.stack.rollback(work.connection))
    except Exception as error:  # noqa: BLE001 - what went wrong first is what the caller must see
        log.info("The database's rollback failed too: %s: %s", type(error).__name__, error)
