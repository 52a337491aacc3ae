"""Sends messages with Django's transactions.

Django has on_commit but no hook before COMMIT. So when our `atomic()` is the outermost block, it stores the half
messages and writes the markers itself before Django commits. Until then each message is kept as an on_commit callback:
the callbacks of a rolled-back savepoint or transaction are discarded, so the callbacks that remain hold the messages to
send.

Under Django's own `transaction.atomic()`, `publish` stores the half message and its marker, or an outbox row, at once.
on_commit reports the commit, which is trusted only once the marker is visible. `Watcher` reports rollbacks.
"""

import logging
import sys
from collections.abc import Callable, Iterator
from contextlib import ContextDecorator, contextmanager
from dataclasses import dataclass
from functools import partial
from types import TracebackType
from typing import TYPE_CHECKING, Any, Unpack, overload

from django.conf import settings
from django.db import DatabaseError, connections, transaction
from django.db.backends.base.base import BaseDatabaseWrapper

from tallymq._base import tracing
from tallymq._base.call_sites import logged
from tallymq._base.records import Outgoing
from tallymq._db import status, txn_table
from tallymq._db.adapter import adapter_of, drive
from tallymq._db.guard import guard_of
from tallymq._db.guard.swallowed import FailedPublish, require_no_failure
from tallymq._db.guard.undone import undone
from tallymq._inbox.causes import identified
from tallymq._produce.ownership import Ownership
from tallymq._runtime import immediate, sending
from tallymq._runtime.sending import UnitOfWork
from tallymq.django.client import alias, is_guarded, tally
from tallymq.django.commit_hooks import blocks_of_program, connections_in_blocks
from tallymq.django.other_threads import require_handlers_connection
from tallymq.django.savepoints import Watcher, Withdrawable, callbacks_of
from tallymq.django.undone import Stored, is_undone
from tallymq.exceptions import ConfigurationError
from tallymq.types import Body, DeliveryPath, MessageOptions

if TYPE_CHECKING:
    from tallymq.client import Tally

log = logging.getLogger("tallymq")


class Sent:
    """The result of an outermost `atomic()` block, set once it has committed.

    Example:
        with atomic() as sent:
            publish("orders", {"id": 17})
        print(sent.delivery_path)
    """

    def __init__(self) -> None:
        self.delivery_path: DeliveryPath | None = None
        """How the messages were sent. None without messages, without a commit, or inside Django's own block."""


@dataclass(slots=True)
class _Block:
    """An open `atomic()` block: the Django block that it wraps, and whether it began the transaction."""

    inner: Any
    outermost: bool
    sent: Sent


class _Queued(Withdrawable):
    """A message of our outermost block. It is kept as an on_commit callback and removed before COMMIT."""

    def __init__(self, sent: Outgoing, timeout_s: float) -> None:
        self.sent = sent
        self.timeout_s = timeout_s

    def __call__(self) -> None:
        """Do nothing: this object only holds the message."""


class _Failed(FailedPublish, Withdrawable):
    """A failed publish. It is kept as an on_commit callback, where `Watcher` finds it before COMMIT."""

    def __call__(self) -> None:
        """Do nothing: this object is only a flag."""


class _Committed:
    """The first on_commit callback. It sends the commits."""

    def __init__(self, work: UnitOfWork, sent: Sent) -> None:
        self._work = work
        self._sent = sent
        self.was_called = False

    def __call__(self) -> None:
        self.was_called = True
        self._sent.delivery_path = self._work.delivery_path
        self._work.drive(sending.committed(self._work))


class _Written(Stored, Withdrawable):
    """The on_commit callback of a message that was stored, or written to the outbox, under Django's own block.

    If the connection is closed, the callback is discarded. That releases the ownership, and the check finds no marker.
    """

    def __init__(self, work: UnitOfWork) -> None:
        self._work = work
        self.is_in_outbox = work.delivery_path is DeliveryPath.OUTBOX
        self._is_undecided = bool(work.opened)
        """Whether there is a half message to decide. False for an outbox row, and once a test has run this callback."""

    def __call__(self) -> None:
        self._is_undecided = False
        has_committed = self.is_in_outbox or self._has_committed()
        self._work.drive((sending.committed if has_committed else sending.leave_to_check)(self._work))

    def release_ownership(self) -> None:
        """See `Stored`."""
        self._work.ownership.is_released = True

    def withdraw(self) -> None:
        """Roll the half message back. The savepoint still existed, so nothing has committed since the message.

        With pg_xact_status there is no marker row, and a check sees only the outcome of the whole transaction. So this
        waits until the broker has confirmed the rollback. If that fails, closing the connection keeps the transaction
        from committing, whichever block catches the error. After the rollback of TestCase's own savepoint, nothing
        commits anyway.
        """
        if not self._is_undecided:
            return
        if not self._work.xact_header or not blocks_of_program(self._work.connection):
            sending.report_rollback(self._work)
            return
        try:
            self._work.drive(sending.withdraw(self._work))
        except BaseException:
            self._work.connection.close()
            self.release_ownership()
            raise

    def after_rollback(self) -> None:
        """Roll the half message back, unless Django's rollback may follow a COMMIT whose outcome is unknown."""
        error = sys.exception()
        if self._is_undecided and not (isinstance(error, DatabaseError) and self._work.adapter.is_ambiguous(error)):
            sending.confirm_rollback(self._work, self._work.adapter, self._work.connection)

    def _has_committed(self) -> bool:
        """Verify the commit in the database, because Django can report a commit that did not happen.

        After an error that the program caught, PostgreSQL answers COMMIT with a silent rollback.
        """
        connection = self._work.connection
        identity = self._work.opened[0].id
        if connection.in_atomic_block:
            # Only tests run the callbacks before the block ends, and they expect the effect of a commit.
            return True
        adapter = self._work.adapter
        looks = [
            txn_table.committed(adapter.dialect, [identity]),
            # Proxies send a locking read to the primary. It comes second because it writes and may wait.
            txn_table.committed(adapter.dialect, [identity], locking=True),
        ]
        if self._work.xact_header:
            looks = [status.statuses({identity: self._work.xact_header})]
        try:
            if any(drive(adapter, connection, look).get(identity) for look in looks):
                return True
            log.warning("Transaction %s did not commit in the database, though Django says so", identity)
        except Exception as error:  # noqa: BLE001 - after any driver error the check decides
            log.warning("The commit of %s cannot be verified: %s: %s", identity, type(error).__name__, error)
        return False


def _blocks(connection: BaseDatabaseWrapper) -> list[_Block]:
    """Return our open blocks. Like Django's, they are stored on the connection, which is thread-local."""
    blocks: list[_Block] = connection.__dict__.setdefault("_tallymq_blocks", [])
    return blocks


def is_inside(connection: BaseDatabaseWrapper) -> bool:
    """Return whether one of our blocks is open on this connection."""
    return bool(_blocks(connection))


def _open_transactions() -> list[immediate.OpenTransaction]:
    in_blocks = connections_in_blocks() if settings.configured else []
    return [immediate.OpenTransaction(partial(_add_failure, connection)) for connection in in_blocks]


immediate.open_transactions.append(_open_transactions)


class Atomic(ContextDecorator):
    """Django's Atomic for one alias, with messages. It holds no state, so it is reentrant and thread-safe."""

    def __init__(self, using: str, savepoint: bool = True, durable: bool = False) -> None:
        self._using = using
        self._savepoint = savepoint
        self._durable = durable

    def __enter__(self) -> Sent:
        connection = connections[self._using]
        inner = transaction.atomic(using=self._using, savepoint=self._savepoint, durable=self._durable)
        outermost = not connection.in_atomic_block and connection.get_autocommit()
        inner.__enter__()
        blocks = _blocks(connection)
        # A nested block sends nothing itself, and shares the outer block's result.
        sent = Sent() if outermost or not blocks else blocks[-1].sent
        blocks.append(_Block(inner, outermost, sent))
        if outermost:
            Watcher.of(connection).is_in_block = True
        return sent

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        connection = connections[self._using]
        block = _blocks(connection).pop()
        if block.outermost:
            watcher = Watcher.of(connection)
            refusal = watcher.refusal
            watcher.refusal = None
            watcher.is_in_block = False
            queued = [each for each in callbacks_of(connection) if isinstance(each, _Queued)]
            if kind is None and refusal is not None and (queued or is_guarded()):
                block.inner.__exit__(ConfigurationError, None, None)
                raise refusal()
            if kind is None and queued and not connection.needs_rollback and not connection.closed_in_transaction:
                _commit(connection, block, queued)
                return
        block.inner.__exit__(kind, error, trace)


def _work(client: Tally, connection: BaseDatabaseWrapper, timeout_s: float) -> UnitOfWork:
    return client._transactions.new(adapter_of(connection), connection, timeout_s)


def _commit(connection: BaseDatabaseWrapper, block: _Block, queued: list[_Queued]) -> None:
    """Store the half messages, write the markers, and let Django commit."""
    client = tally()
    work = _work(client, connection, min(each.timeout_s for each in queued))
    work.outgoing.extend(each.sent for each in queued)
    committed = _Committed(work, block.sent)
    try:
        require_no_failure(callbacks_of(connection))
        client._drive(sending.store(work))
        others = [each for each in connection.run_on_commit if not isinstance(each[1], _Queued)]
        # Put our callback first, because an application callback that raises stops the callbacks after it.
        connection.run_on_commit[:] = [(set(), committed, True), *others]
    except BaseException as error:
        work.ownership.is_released = True
        block.inner.__exit__(type(error), error, error.__traceback__)
        raise
    try:
        block.inner.__exit__(None, None, None)
    except BaseException as error:
        if not committed.was_called:
            client._drive(sending.commit_failed(work, error))
        raise
    finally:
        work.ownership.is_released = True


@overload
def atomic[Function: Callable[..., Any]](function: Function, /) -> Function: ...


@overload
def atomic(*, savepoint: bool = True, durable: bool = False) -> Atomic: ...


def atomic(function: Any = None, /, *, savepoint: bool = True, durable: bool = False) -> Any:
    """Like django.db.transaction.atomic on the alias `DATABASE`, but its COMMIT also sends the published messages.

    Use it as a context manager or a decorator. Half messages are stored just before COMMIT, so a rollback never
    contacts the broker, and a message that cannot be stored rolls the transaction back. Nested blocks, including
    Django's own, are savepoints.

    Args:
        function: The function to wrap, in the form `@atomic`.
        savepoint: As in Django.
        durable: As in Django.

    Returns:
        The wrapped function, or a context manager that gives a `Sent`.

    Raises:
        TallyError: On leaving the block, if its messages could not be stored.

    Example:
        with atomic() as sent:
            order.save()
            publish("orders", {"id": order.pk})
        print(sent.delivery_path)
    """
    if function is not None:
        return Atomic(alias())(function)
    return Atomic(alias(), savepoint, durable)


def publish(topic: str, body: Body, /, *, timeout_s: float | None = None, **options: Unpack[MessageOptions]) -> None:
    """Publish a message with the open transaction of the alias `DATABASE`, or at once if there is none.

    Inside `atomic()` the message is validated now and stored just before COMMIT. Inside Django's own
    `transaction.atomic()`, as with ATOMIC_REQUESTS, it is stored as a half message now: a commit makes it visible, and
    a rollback discards it. With `MODE` or `FALLBACK`, a message in either kind of block may go to the outbox; one
    outside a transaction never does.

    Args:
        topic: The topic.
        body: Bytes, a string, or a value to encode as JSON.
        timeout_s: Overrides the client's timeout. A commit uses the shortest timeout of its messages.
        **options: See `MessageOptions`.

    Raises:
        ConfigurationError: A transaction is open only on another alias, autocommit is off, or a handler calls this
            function in another thread or in a coroutine.
        TallyError: The message is invalid or could not be stored. After any error, the open transaction cannot commit,
            unless the error leaves a nested block around the call.

    Example:
        publish("orders", {"id": order.pk}, key=str(order.customer_id))
    """
    client = tally()
    connection = connections[alias()]
    require_handlers_connection(connection)
    if not connection.in_atomic_block:
        if not connection.get_autocommit():
            raise logged(ConfigurationError("publish() cannot tell when a transaction that is managed by hand ends."))
        require_no_other_block(connection)
        client.publish(topic, body, immediate=True, timeout_s=timeout_s, **options)
        return
    with publishing(connection):
        sent = client.settings.outgoing(topic, body, options)
        if (named := identified(connection, sent)) is not None:
            send_with(connection, named, timeout_s)


@contextmanager
def publishing(connection: BaseDatabaseWrapper) -> Iterator[None]:
    """Wrap a publish. If it raises, the open block cannot commit, unless a savepoint's rollback withdraws that."""
    try:
        yield
    except Exception as error:
        if isinstance(error, ConfigurationError):
            logged(error)
        _add_failure(connection, error)
        raise


def _add_failure(connection: BaseDatabaseWrapper, error: Exception) -> None:
    if guard := guard_of(connection):
        guard.messages.add_failure(error)
    elif connection.in_atomic_block:
        Watcher.of(connection)
        transaction.on_commit(_Failed(error), using=connection.alias, robust=True)


def send_with(connection: BaseDatabaseWrapper, sent: Outgoing, timeout_s: float | None = None) -> None:
    """Send a message with the connection's open block."""
    client = tally()
    client._require_checker("publish() in a transaction")
    if is_undone(connection):
        raise undone()
    sent = tracing.created(sent)
    if guard := guard_of(connection):
        guard.note_message()
    Watcher.of(connection)
    blocks = _blocks(connection)
    if blocks and blocks[0].outermost:
        transaction.on_commit(_Queued(sent, client._timeout(timeout_s)), using=connection.alias, robust=True)
    else:
        _store_now(client, connection, sent, client._timeout(timeout_s))


def require_no_other_block(connection: BaseDatabaseWrapper) -> None:
    """Raise ConfigurationError if a block is open on another alias: the message would not wait for its commit."""
    if others := connections_in_blocks():
        error = ConfigurationError(
            f"A transaction is open on the database {others[0].alias!r}, but messages go out with those of "
            f"{connection.alias!r}: this message would be visible at once, even after a rollback.",
            hint='Set settings.TALLYMQ["DATABASE"] to the database that the message is about. To send at once, call '
            "tally().publish(..., immediate=True), or a Celery task's apply_async(..., immediate=True).",
        )
        # The program could catch the error, and commit without its message.
        for other in others:
            _add_failure(other, error)
        raise logged(error)


def _store_now(client: Tally, connection: BaseDatabaseWrapper, sent: Outgoing, timeout_s: float) -> None:
    work = _work(client, connection, timeout_s)
    work.outgoing = [sent]
    work.ownership = Ownership()
    if any(isinstance(each, _Written) and each.is_in_outbox for _savepoints, each, *_ in connection.run_on_commit):
        # An earlier message of this transaction is in the outbox but uncommitted, so the test that keeps key order
        # cannot see it. Put this message into the outbox too.
        work.outbox_group = client.settings.group
    try:
        client._drive(sending.store(work))
        transaction.on_commit(_Written(work), using=connection.alias, robust=True)
    except BaseException:
        work.ownership.is_released = True
        raise
