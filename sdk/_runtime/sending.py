"""The flows that commit a database transaction together with its messages.

A transaction takes four steps, in this order: (1) store the half messages in the broker, (2) insert a marker row for
each of them, as the last statements of the transaction, (3) COMMIT the database, (4) send the decisions. The invariant
is that a marker row becomes visible if and only if the database transaction commits, and only after its half message is
stored. So if the process fails at any step, the broker's check finds the outcome in the marker table.

If the half messages cannot be stored and the client has a fallback, step 2 inserts outbox rows instead of markers. A
half message that was stored after all then has no marker, and its check rolls it back. In outbox mode, the transaction
only inserts outbox rows.

Each half message carries a stamp that names the database in which the transaction is expected to run, and the INSERT of
step 2 verifies that expectation. If the transaction runs in another database, as after a failover, the half messages
are rolled back and stored again with the right stamp. The transaction is refused instead if checks do not look in that
database.

A *flow* is a generator that yields its I/O, so that the blocking and the asyncio client share it: see `_base.flows`.
"""

import itertools
import logging
from collections.abc import Callable, Container, Generator, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any

from tallymq._base import tracing
from tallymq._base.clock import monotonic
from tallymq._base.flows import Flow
from tallymq._base.records import Outgoing, numbered, with_header
from tallymq._base.settings import Settings
from tallymq._db import lineage, status, steps, txn_table
from tallymq._db.adapter import Adapter, begin_block, drive, execute
from tallymq._db.durability import unsynced_file
from tallymq._db.guard import Guard, Policy, guard_of, undone
from tallymq._db.identity import Identity, Moved, identify, leads_to, only_in
from tallymq._outbox import rows as outbox
from tallymq._outbox.fallback import Deferred
from tallymq._outbox.shipper import warn_of_unshipped_rows
from tallymq._produce.batcher import HalfHandle
from tallymq._produce.late_rollback import roll_back_after_close
from tallymq._produce.ownership import Ownership
from tallymq._runtime.flows import OPEN, EngineCall, decide
from tallymq._runtime.runtime import Runtime
from tallymq._transactions.home import Expected
from tallymq.databases.schema import IDS_MAX
from tallymq.exceptions import ConfigurationError, SimulatedCrash, TallyError, Unavailable
from tallymq.proto.headers import PG_XACT_HEADER
from tallymq.types import DeliveryPath

log = logging.getLogger("tallymq")

IDENTITY_AGE_S_MAX = 0.25
"""How long a server's identity is used for stamps before the connection is asked again. It is shorter than a restart of
the database takes. If a half message were stamped with the old server after the new server had started, a check would
mistake the database for a clone of the old server, and leave the transaction in doubt.
"""


@dataclass(slots=True, eq=False, repr=False)
class UnitOfWork:
    """One database transaction and its messages."""

    adapter: Adapter
    connection: Any
    settings: Settings
    timeout_s: float
    by_status: bool
    """Whether checks use pg_xact_status instead of a marker row."""
    outbox_group: str
    """The producer group if the messages go straight to the outbox; otherwise empty."""
    drive: Callable[[Flow[None]], None]
    """Runs a flow from a listener of an ORM."""
    expected: Expected | None = None
    """The database that the transaction is expected to run in. None if the client stamps no half messages."""
    checked_topics: Container[str] = ()
    """The topics that have an `@check` function. Such a function may consult any database, so they need no stamp."""
    outgoing: list[Outgoing] = field(default_factory=list)
    opened: dict[int, HalfHandle] = field(default_factory=dict)
    """The half messages that the broker has stored, by their position in `outgoing`."""
    delivery_path: DeliveryPath | None = None
    guard: Guard | None = None
    """The guard of the transaction. None if an ORM has begun the transaction and will commit it."""
    ownership: Ownership = field(default_factory=partial(Ownership, is_brief=True))
    """Keeps checks from deciding the half messages. The caller of `store` must release it after any exception."""
    xact_header: str = ""
    """With `by_status`, the header that identifies the PostgreSQL transaction: see `status.current`."""
    is_of_handler: bool = False
    """True for a handler's transaction. The inbox begins it, and checks that it has not been rolled back."""
    unawaited_starts: int = 0
    """The number of `AsyncSaga.start` calls that were not awaited. While it is not 0 the transaction must not commit,
    because the application's changes would commit without their saga.
    """
    unsynced_file: str = ""
    """The SQLite database to sync between COMMIT and the report to the broker: see `_db.durability`."""

    def add(self, message: Outgoing) -> None:
        """Queue a message. Rolling back a savepoint that is open now withdraws it."""
        assert self.guard is not None
        self.guard.add(tracing.created(message))

    @property
    def is_stamped(self) -> bool:
        """Whether the transaction has messages that must be stamped, and so must run in the database of `checker=`."""
        return self.expected is not None and any(each.topic not in self.checked_topics for each in self.outgoing)

    @property
    def handles(self) -> list[HalfHandle]:
        """The stored half messages, in publishing order."""
        return [self.opened[number] for number in sorted(self.opened)]

    def execute[Result](self, statements: Generator[steps.Statement, steps.Rows, Result]) -> Flow[Result]:
        """Run statements in the transaction."""
        return execute(self.adapter, self.connection, statements)


def begin(work: UnitOfWork, policy: Policy) -> Flow[None]:
    """Begin the transaction of a block, and guard it."""
    if guard_of(work.connection) or (yield work.adapter.in_transaction(work.connection)):
        raise ConfigurationError(
            "The connection is in a transaction already.",
            hint="The block must contain the whole transaction. If the connection has only read, as to authenticate a "
            "user, call commit() just before the block. Move earlier writes into the block.",
        )
    # Open the runtime before BEGIN. Its startup probes need a connection, and after BEGIN this block may hold the last
    # connection of a pooler.
    yield OPEN
    work.adapter.prepare(policy)
    yield from begin_block(work.adapter, work.connection)
    try:
        work.guard = Guard(work.adapter, work.connection, work.outgoing, policy, has_queried=False)
    except BaseException:
        yield from _roll_back(work)
        raise


def end(work: UnitOfWork, error: BaseException | None) -> Flow[None]:
    """End a block, whose guard has stopped: commit, or roll back after an error."""
    assert work.guard is not None
    has_called_procedure = work.guard.state.has_called_procedure and not work.guard.only_watches
    if error is not None:
        work.guard.explain(error)
        try:
            if has_called_procedure and isinstance(error, Exception):
                yield from _report_early_end(work)
        finally:
            yield from _roll_back(work)
        return
    try:
        yield from work.guard.settle()
        has_messages = bool(work.outgoing) or work.guard.messages.has_others
        if (work.outgoing and work.adapter.needs_mark) or (has_messages and has_called_procedure):
            yield from work.execute(undone.need_mark())
    except BaseException:
        yield from _roll_back(work)
        raise
    yield from finish(work)


def _report_early_end(work: UnitOfWork) -> Flow[None]:
    """Log an error if a stored procedure may have committed part of a block that then failed.

    Nothing is raised here, because the caller must see the block's own error.
    """
    try:
        yield from work.execute(undone.need_mark())
    except Exception as error:  # noqa: BLE001 - any driver's
        log.error("A block has failed after calling a stored procedure, and may not be undone: %s", error)


class Savepoint:
    """A savepoint on a driver that has no API for them."""

    _numbers = itertools.count(1)

    def __init__(self, work: UnitOfWork) -> None:
        assert work.guard is not None
        self._guard = work.guard
        self._name = f"tallymq_{next(self._numbers)}"

    def begin(self) -> Flow[None]:
        """Set the savepoint."""
        yield self._send("SAVEPOINT")

    def end(self, *, roll_back: bool) -> Flow[None]:
        """Release the savepoint, or roll it back. If that fails, the transaction can no longer commit."""
        try:
            if roll_back:
                yield self._send("ROLLBACK TO SAVEPOINT")
            yield self._send("RELEASE SAVEPOINT")
        except BaseException as error:
            self._guard.state.doom()
            # The caller must see the error that caused the rollback, such as a deadlock that ended the transaction.
            if not roll_back or not isinstance(error, Exception):
                raise

    def _send(self, verb: str) -> object:
        self._guard.transaction.checkpoints.note_savepoint(self._name)
        return self._guard.link.execute(steps.Statement(f"{verb} {self._name}"))


def require_checkers_database(work: UnitOfWork, own: Identity | None = None) -> Flow[Identity]:
    """Return the identity of the transaction's database.

    Raises ConfigurationError if checks and the outbox shipper look in another database.
    """
    found = own or (yield from work.execute(identify(work.adapter.dialect, work.by_status)))
    if work.expected is None or found != work.expected.identity:
        try:
            yield EngineCall(lambda runtime: runtime.admit(found, work.timeout_s))
        except ConfigurationError:
            # If the server has just failed, raise the driver's error instead, which callers retry.
            yield from work.execute(identify(work.adapter.dialect, work.by_status))
            raise
    return found


def require_awaited(unawaited_starts: int) -> None:
    """Raise ConfigurationError if a commit would keep the work of a saga that has not started."""
    if unawaited_starts:
        raise ConfigurationError("A saga's start() was not awaited to its end, so the transaction cannot commit.")


@tracing.flow("store")
def store(work: UnitOfWork) -> Flow[None]:
    """Store the half messages and write their markers, or write the messages to the outbox.

    On an error the half messages are rolled back. Rolling back the database is left to the caller.
    """
    try:
        # With guard=False a handler may have committed by itself. The inbox has already confirmed that its row is
        # there, so `is_undone` need not be asked.
        is_confirmed = work.is_of_handler and work.guard is not None and work.guard.only_watches
        if not is_confirmed and (yield work.adapter.is_undone(work.connection)):
            raise undone.undone()
        database = yield from _presumed_database(work)
        try:
            yield from _store_in(work, database)
        except Moved as moved:
            yield from rolled_back(work)
            work.opened.clear()
            work.ownership = Ownership(is_brief=work.ownership.is_brief)
            work.delivery_path = None
            database = yield from require_checkers_database(work, moved.found)
            # The database has just been identified. Without a key, the INSERT does not verify it again.
            yield from _store_in(work, replace(database, key=""))
        work.unsynced_file = yield from work.execute(unsynced_file(work.adapter.dialect))
    except SimulatedCrash:
        # A crashed process would send no rollback.
        yield from leave_to_check(work)
        raise
    except BaseException:
        yield from rolled_back(work)
        raise


def _presumed_database(work: UnitOfWork) -> Flow[Identity | None]:
    """Return the database to stamp the messages with, or None if they need no stamp."""
    if work.expected is None or not work.is_stamped:
        return None
    yield OPEN
    known = work.expected.identity
    now = monotonic()
    if known is not None and known.key and known.dialect == work.adapter.dialect:
        if work.outbox_group or now - work.expected.confirmed_at < IDENTITY_AGE_S_MAX:
            return known
        if (yield from work.execute(leads_to(known))):
            work.expected.confirmed_at = now
            return known
    return (yield from require_checkers_database(work))


def _store_in(work: UnitOfWork, database: Identity | None) -> Flow[None]:
    if work.outbox_group:
        yield OPEN
        yield from _defer(work, work.outbox_group, database)
        return
    try:
        yield from _prepare(work, database)
    except Deferred as deferred:
        yield from rolled_back(work)
        work.opened.clear()
        yield from _defer(work, deferred.group, database)
        return
    work.delivery_path = DeliveryPath.SERVICE
    if not work.by_status:
        yield from _insert(work, database, txn_table.write_markers([handle.id for handle in work.handles]))


def _insert(work: UnitOfWork, database: Identity | None, inserts: steps.Plain) -> Flow[None]:
    return work.execute(inserts if database is None else only_in(database, inserts))


def _prepare(work: UnitOfWork, database: Identity | None) -> Flow[None]:
    if work.by_status:
        status.need_postgresql(work.adapter.dialect)
        work.xact_header = yield from work.execute(status.current())
        work.outgoing = [with_header(each, PG_XACT_HEADER, work.xact_header) for each in work.outgoing]
    halves = work.outgoing if database is None else [database.stamped(each) for each in work.outgoing]
    ownership = work.ownership
    if ownership.is_brief:
        yield EngineCall(
            lambda runtime: runtime.prepare_all(halves, work.timeout_s, ownership, work.opened),
            can_wait=lambda runtime: runtime.would_queue(halves),
        )
    else:
        work.opened[0] = yield EngineCall(lambda runtime: runtime.prepare_now(halves[0], work.timeout_s, ownership))


def _defer(work: UnitOfWork, group: str, database: Identity | None) -> Flow[None]:
    if work.expected is not None and work.expected.is_unreachable and database is not None:
        yield from _require_shipper(work, work.expected, group, database)
    yield from _insert(work, database, outbox.defer(group, [numbered(each) for each in work.outgoing]))
    work.delivery_path = DeliveryPath.OUTBOX


def _require_shipper(work: UnitOfWork, expected: Expected, group: str, database: Identity) -> Flow[None]:
    """Raise Unavailable if nothing shows that an outbox shipper reads this database's outbox."""
    if (yield from work.execute(lineage.has_had_shipper(work.adapter.dialect, group))):
        return
    yield EngineCall(lambda runtime: runtime.admit(database, work.timeout_s))
    if expected.is_unreachable:
        raise Unavailable(
            f"database= (or checker=) cannot be reached, and no outbox shipper of group {group} has used this "
            "transaction's database. Its messages might never be sent, so it cannot commit.",
            hint="Check that database= (or checker=) leads to this database, and try again.",
        )


def finish(work: UnitOfWork) -> Flow[None]:
    """Commit the application's database transaction together with its messages."""
    try:
        yield from _store_and_commit(work)
    finally:
        work.ownership.is_released = True


def _store_and_commit(work: UnitOfWork) -> Flow[None]:
    try:
        require_awaited(work.unawaited_starts)
        if work.outgoing:
            # Flush now, so that its errors occur while certainly nothing has committed.
            assert work.guard is not None
            yield from work.guard.transaction.flush(is_last=True)
            yield from store(work)
    except BaseException:
        yield from _roll_back(work)
        raise
    try:
        yield work.adapter.commit(work.connection)
    except BaseException as error:
        try:
            yield from _roll_back(work)
        finally:
            # Report the outcome even if the rollback is cancelled.
            if work.outgoing:
                yield from commit_failed(work, error)
        raise
    if work.outgoing:
        yield from committed(work)


def commit_failed(work: UnitOfWork, error: BaseException) -> Flow[None]:
    """Send the rollbacks, unless the database may have committed all the same."""
    if work.adapter.is_ambiguous(error):
        log.warning("The database's commit failed in doubt (%s); the check will find out", type(error).__name__)
        yield from leave_to_check(work)
    else:
        yield from rolled_back(work)


def committed(work: UnitOfWork) -> Flow[None]:
    """Send the commits, unless the session only joined an outer transaction that is still open."""
    if not work.adapter.is_joined(work.connection):
        try:
            if work.unsynced_file:
                yield work.adapter.sync(work.unsynced_file)
        except OSError as error:
            log.warning("The database's commit could not be synced; the check will try again: %s", error)
            yield from leave_to_check(work)
            return
        # Without half messages, the call only wakes the outbox shipper.
        handles = work.handles
        call = EngineCall(
            lambda runtime: runtime.committed(handles),
            is_notice=True,
            is_needed=None if handles else lambda runtime: not runtime.is_shipper_woken,
            can_wait=lambda runtime: bool(handles) and all(map(runtime.engine.would_linger, handles)),
        )
        yield from _report(work, call)
        return
    if work.opened:
        work.adapter.after_outer_rollback(work.connection, partial(confirm_rollback, work))
    if work.by_status:
        # Rolling back a savepoint removes a marker row, but pg_xact_status knows only the outcome of the whole
        # transaction. So the half messages must be rolled back explicitly.
        work.adapter.on_savepoint_rollback(work.connection, lambda: work.drive(withdraw(work)))
    is_open = work.adapter.watch_outer(work.connection)
    yield from _report(work, EngineCall(lambda runtime: runtime.leave_to_check(work.handles, is_open)))


def withdraw(work: UnitOfWork) -> Flow[None]:
    """Roll the half messages back, and wait until the broker has confirmed the rollbacks. Raises TallyError."""
    for handle in work.handles:
        yield from decide(handle, commit=False, timeout_s=work.timeout_s)


def confirm_rollback(work: UnitOfWork, adapter: Adapter, connection: object) -> None:
    """Report a rollback that the program has just run on a blocking connection. Never raises a driver's error.

    An earlier statement may have committed without the client's knowledge, as DDL does on MySQL. So the rollbacks are
    sent only if the database confirms that the transaction did not commit. That query begins a new transaction, which
    the caller must end.
    """
    identity = work.handles[0].id
    try:
        if work.xact_header:
            is_undone = drive(adapter, connection, status.statuses({identity: work.xact_header})).get(identity) is False
        else:
            is_undone = not drive(adapter, connection, _has_marker(adapter.dialect, work.handles))
        if is_undone:
            report_rollback(work)
    except Exception as error:  # noqa: BLE001 - the program's rollback has succeeded, and must not fail now
        log.info("The rollback of %s is left to the check: %s: %s", identity, type(error).__name__, error)


def _has_marker(dialect: str, handles: Sequence[HalfHandle]) -> Generator[steps.Statement, steps.Rows, bool]:
    """Return whether any of these half messages has a marker row.

    One row is no answer for the others: a check may have committed its message, after which the row is deleted.
    """
    ids = sorted(handle.id for handle in handles)
    for start in range(0, len(ids), IDS_MAX):
        # Proxies send a locking read to the primary.
        if (yield from txn_table.committed(dialect, ids[start : start + IDS_MAX], locking=True)):
            return True
    return False


def report_rollback(work: UnitOfWork) -> None:
    """Send the rollbacks from a hook of an ORM, which may run after the client has been closed."""

    def send() -> Flow[None]:
        yield EngineCall(lambda runtime: runtime.rolled_back(work.handles))

    work.ownership.is_released = True
    try:
        work.drive(send())
    except TallyError:
        # The client is closed. Half messages without a stamp can be left to the check, which any later client can
        # answer. Stamped ones need their database, which may be dropped next.
        if work.settings.transport.identifies_database:
            roll_back_after_close(work.settings, work.handles)


def rolled_back(work: UnitOfWork) -> Flow[None]:
    """Send the rollbacks: the database certainly did not commit."""

    async def send(runtime: Runtime) -> None:
        # Read the handles on the loop, which may finish a prepare after its caller was interrupted.
        await runtime.rolled_back(work.handles)

    yield from _report(work, EngineCall(send))


def leave_to_check(work: UnitOfWork) -> Flow[None]:
    """Leave the transaction to the check: the database outcome is unknown here."""
    yield from _report(work, EngineCall(lambda runtime: runtime.leave_to_check(work.handles)))


def _report(work: UnitOfWork, call: EngineCall) -> Flow[None]:
    """Tell the engine how a database transaction ended.

    A TallyError is logged, not raised. Raising would suggest that nothing happened although the database may have
    committed, or would hide the original error.
    """
    try:
        yield call
    except TallyError as error:
        if work.opened:
            log.warning("The outcome of a database transaction could not be sent; the check will find out: %s", error)
        elif call.is_notice:
            # The transaction has committed outbox rows, and the client was closed before it could ship them.
            warn_of_unshipped_rows(work.settings.group)
    finally:
        work.ownership.is_released = True


def _roll_back(work: UnitOfWork) -> Flow[None]:
    try:
        yield work.adapter.rollback(work.connection)
    except Exception as error:  # noqa: BLE001 - the caller must see the original error
        log.info("The database's rollback failed too: %s: %s", type(error).__name__, error)
