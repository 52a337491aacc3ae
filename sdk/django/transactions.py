"""Messages that go out with Django's transactions.

Django has no hook before COMMIT, only on_commit. So our `atomic()`, where it is the outermost block, stores the halves
and writes the markers itself before it lets Django commit. A message is kept as a function of on_commit: Django throws
those away whose savepoint, or whole transaction, was rolled back, so what is still there at the end is what goes out.

Under Django's own `transaction.atomic()` nobody calls us before COMMIT: `publish` stores half and marker at once, or a
row of the outbox. A commit is told by on_commit, and believed once the marker is seen behind it. A rollback is told by
nobody; the check finds no marker.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from contextlib import ContextDecorator
from dataclasses import dataclass
from types import TracebackType
from typing import TYPE_CHECKING, Any, TypeVar, Unpack, overload

from django.db import connections, transaction
from django.db.backends.base.base import BaseDatabaseWrapper

from tallymq._base.records import PG_XACT_HEADER, Outgoing, numbered, outgoing, with_header
from tallymq._produce.batcher import HalfHandle
from tallymq._produce.claims import Claim
from tallymq._transactions import flows
from tallymq._transactions.flows import Ask, Flow, Work
from tallymq._transactions.outbox import Deferred
from tallymq.databases import outbox, status, steps
from tallymq.databases.stack import drive, stack_of
from tallymq.databases.undone import undone
from tallymq.django.client import alias, tally
from tallymq.django.undone import Stored, is_undone
from tallymq.exceptions import ConfigurationError
from tallymq.types import Body, MessageOptions, Way

if TYPE_CHECKING:
    from tallymq.client import Tally

log = logging.getLogger("tallymq")

Function = TypeVar("Function", bound=Callable[..., Any])


class Sent:
    """What became of the messages of an outermost block, known once that has committed."""

    def __init__(self) -> None:
        self.way: Way | None = None
        """Which way they went; None if there were none, if it did not commit, or where Django's own block is around."""


@dataclass(slots=True)
class _Block:
    """One of our blocks that is open: Django's inside of it, and whether the transaction began with it."""

    inner: Any
    outermost: bool
    sent: Sent


class _Noted:
    """A message of our outermost block: kept by on_commit, taken out before COMMIT."""

    def __init__(self, sent: Outgoing, timeout_s: float) -> None:
        self.sent = sent
        self.timeout_s = timeout_s

    def __call__(self) -> None:
        """Nothing is left to do: taken out where it went out."""


class _Committed:
    """Called first of all functions of on_commit."""

    def __init__(self, client: Tally, work: Work, sent: Sent) -> None:
        self._client = client
        self._work = work
        self._sent = sent
        self.told = False

    def __call__(self) -> None:
        self.told = True
        self._sent.way = self._work.way
        self._client._drive(flows.committed(self._work))


class _Written(Stored):
    """A message under Django's own block that is a half, or in the outbox, already.

    Django throws this away with the savepoint: then the claim of a half goes, and its check decides.
    """

    def __init__(self, client: Tally, work: Work, claim: Claim | None = None, told: str = "") -> None:
        self._client = client
        self._work = work
        self._claim = claim
        self._told = told
        """By what PostgreSQL knows the transaction, where that stands for a marker."""
        self.is_in_outbox = claim is None

    def __call__(self) -> None:
        has_committed = self.is_in_outbox or self._has_committed()
        self._claim = None
        self._client._drive((flows.committed if has_committed else flows.left_to_check)(self._work))

    def _has_committed(self) -> bool:
        """Ask the database: Django takes for a commit what was none.

        PostgreSQL answers COMMIT by rolling back, and by no error, where the program caught one. And on_commit hears of
        no savepoint that was made by hand.
        """
        connection, identity = self._work.connection, self._work.opened[0].id
        if connection.in_atomic_block:
            # Only tests call it before the end, and they want to see what a commit would do.
            return True
        stack = self._work.stack
        looks = [
            steps.committed(stack.dialect, [identity]),
            # Which proxies send to the primary. It costs a write, and may have to wait.
            steps.committed(stack.dialect, [identity], locking=True),
        ]
        if self._told:
            looks = [status.statuses({identity: self._told})]
        try:
            if any(drive(stack, connection, look).get(identity) for look in looks):
                return True
            log.warning("Transaction %s did not commit in the database, though Django says so", identity)
        except Exception as error:  # noqa: BLE001 - whatever a driver raises, the check will find out
            log.warning("Whether %s committed cannot be asked: %s: %s", identity, type(error).__name__, error)
        return False


def _prepared(sent: Outgoing, timeout_s: float, claim: Claim) -> Flow[HalfHandle]:
    handle: HalfHandle = yield Ask(lambda runtime: runtime.prepare_at_once(sent, timeout_s, claim))
    return handle


def _blocks(connection: BaseDatabaseWrapper) -> list[_Block]:
    """Our open blocks. On the connection, which is its thread's own, as Django keeps its own."""
    blocks: list[_Block] = connection.__dict__.setdefault("_tallymq_blocks", [])
    return blocks


def is_inside(connection: BaseDatabaseWrapper) -> bool:
    """Tell whether a block of ours is open on this connection."""
    return bool(_blocks(connection))


class Atomic(ContextDecorator):
    """As Django's, of one alias; keeps nothing itself, so one may be entered twice and by several threads."""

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
        # A block inside of another sends nothing: it has the other's.
        sent = Sent() if outermost or not blocks else blocks[-1].sent
        blocks.append(_Block(inner, outermost, sent))
        return sent

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        connection = connections[self._using]
        block = _blocks(connection).pop()
        commits = block.outermost and kind is None
        if commits and not connection.needs_rollback and not connection.closed_in_transaction:
            noted = [each for _savepoints, each, *_ in connection.run_on_commit if isinstance(each, _Noted)]
            if noted:
                _commit(connection, block, noted)
                return
        block.inner.__exit__(kind, error, trace)


def _work(client: Tally, connection: BaseDatabaseWrapper, timeout_s: float) -> Work:
    return Work(stack_of(connection), connection, timeout_s, client.by_status)


def _commit(connection: BaseDatabaseWrapper, block: _Block, noted: list[_Noted]) -> None:
    """Store the halves and the markers, and let Django commit."""
    client = tally()
    work = _work(client, connection, min(each.timeout_s for each in noted))
    work.outgoing.extend(each.sent for each in noted)
    committed = _Committed(client, work, block.sent)
    try:
        client._drive(flows.store(work))
        others = [each for each in connection.run_on_commit if not isinstance(each[1], _Noted)]
        # First of all: one of the user's that raises keeps those behind it from being called.
        connection.run_on_commit[:] = [(set(), committed, True), *others]
    except BaseException as error:
        block.inner.__exit__(type(error), error, error.__traceback__)
        raise
    try:
        block.inner.__exit__(None, None, None)
    except BaseException as error:
        if not committed.told:
            client._drive((flows.left_to_check if work.stack.is_ambiguous(error) else flows.rolled_back)(work))
        raise


@overload
def atomic(function: Function, /) -> Function: ...


@overload
def atomic(*, savepoint: bool = True, durable: bool = False) -> Atomic: ...


def atomic(function: Any = None, /, *, savepoint: bool = True, durable: bool = False) -> Any:
    """Be django.db.transaction.atomic for the alias `DATABASE`, whose COMMIT sends what was published inside.

    A context manager or a decorator. Halves are stored right before COMMIT, so a rollback never speaks to the service,
    and one that cannot be stored rolls the transaction back. Nested blocks are savepoints, of Django's own kind too.
    `with atomic() as sent: ...` gives what became of the messages: `sent.way`, after the outermost block.
    """
    if function is not None:
        return Atomic(alias())(function)
    return Atomic(alias(), savepoint, durable)


def publish(topic: str, body: Body, /, *, timeout_s: float | None = None, **options: Unpack[MessageOptions]) -> None:
    """Let a message go out with the transaction that is open on the alias `DATABASE`; store it at once if none is.

    Inside `atomic()` it is checked now and stored right before COMMIT. Inside Django's own `transaction.atomic()`, as
    with ATOMIC_REQUESTS, its half is stored now: a commit makes it visible at once, a rollback is found by the check,
    after `CHECK_AFTER_S`. With `FALLBACK` a message of either may go into the outbox; one of no transaction never does.
    Storing takes `timeout_s` at most, or the client's; where a commit stores several, the shortest of theirs.
    Raises TallyError, and ConfigurationError where a transaction is open on another alias alone.
    """
    client = tally()
    connection = connections[alias()]
    if not connection.in_atomic_block:
        if not connection.get_autocommit():
            raise ConfigurationError("publish() cannot tell when a transaction ends that is managed by hand.")
        _need_no_other_block(connection)
        client.publish(topic, body, timeout_s=timeout_s, **options)
        return
    client._need_checker("publish() in a transaction")
    if is_undone(connection):
        raise undone()
    sent = outgoing(topic, body, compression=client.settings.compression, encoder=client.settings.encoder, **options)
    blocks = _blocks(connection)
    if blocks and blocks[0].outermost:
        transaction.on_commit(_Noted(sent, client._timeout(timeout_s)), using=connection.alias, robust=True)
    else:
        _store_now(client, connection, sent, client._timeout(timeout_s))


def _need_no_other_block(connection: BaseDatabaseWrapper) -> None:
    """Raise ConfigurationError where another alias has a block: the message would not wait for its end."""
    for other in connections.all(initialized_only=True):
        if _blocks_of_program(other):
            raise ConfigurationError(
                f"A transaction is open on the database {other.alias!r}, but messages go out with those of "
                f"{connection.alias!r}: this one would be visible now, whatever becomes of it.",
                hint='Let settings.TALLYMQ["DATABASE"] name the database that it tells of, or call tally().publish().',
            )


def _store_now(client: Tally, connection: BaseDatabaseWrapper, sent: Outgoing, timeout_s: float) -> None:
    work, claim, told = _work(client, connection, timeout_s), Claim(), ""
    if any(isinstance(each, _Written) and each.is_in_outbox for _savepoints, each, *_ in connection.run_on_commit):
        # Nobody else sees the row of that one yet, so nobody can say that this one would overtake it.
        _defer(client, connection, sent)
        return
    if client.by_status:
        if _is_in_savepoint(connection):
            raise ConfigurationError(
                f'With CHECK_BY="{status.PG_XACT_STATUS}" nothing can be published in a block inside of Django\'s own '
                "transaction.atomic(): it may be rolled back alone, and PostgreSQL tells the outcome of the whole.",
                hint="Let tallymq.django.atomic() be the outermost block, or publish outside of the inner one.",
            )
        status.need_postgresql(work.stack.dialect)
        told = drive(work.stack, connection, status.current())
        sent = with_header(sent, PG_XACT_HEADER, told)
    try:
        work.opened[0] = client._drive(_prepared(sent, work.timeout_s, claim))
    except Deferred:
        _defer(client, connection, sent)
        return
    try:
        if not client.by_status:
            drive(work.stack, connection, steps.write_markers([work.opened[0].id]))
    except BaseException:
        client._drive(flows.rolled_back(work))
        raise
    transaction.on_commit(_Written(client, work, claim, told), using=connection.alias, robust=True)


def _is_in_savepoint(connection: BaseDatabaseWrapper) -> bool:
    """Tell whether a savepoint is open that may be rolled back alone."""
    return any(each.savepoint for each in _blocks_of_program(connection)[1:])


def _blocks_of_program(connection: BaseDatabaseWrapper) -> list[Any]:
    """Return the blocks that are open, without those in which TestCase runs a test."""
    return [each for each in connection.atomic_blocks if not getattr(each, "_from_testcase", False)]


def _defer(client: Tally, connection: BaseDatabaseWrapper, sent: Outgoing) -> None:
    work = _work(client, connection, client.settings.timeout_s)
    drive(work.stack, connection, outbox.defer(client.settings.group, [numbered(sent)]))
    transaction.on_commit(_Written(client, work), using=connection.alias, robust=True)
