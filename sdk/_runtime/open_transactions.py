"""Tracks the database transactions that a client has open, in `transaction()` blocks and in handlers.

`publish(db, ...)` looks here for the transaction that is open on `db`.
"""

from collections.abc import Callable, Container, Iterator
from contextlib import contextmanager
from typing import Protocol

from tallymq._base.call_sites import logged
from tallymq._base.flows import Flow
from tallymq._base.records import Outgoing
from tallymq._base.settings import Settings
from tallymq._db.adapter import Adapter
from tallymq._db.guard import Guard, Policy, guard_of
from tallymq._db.guard.intercept import unwrapped
from tallymq._db.guard.swallowed import FailedPublish
from tallymq._runtime import sending
from tallymq._runtime.flows import EngineCall
from tallymq._runtime.runtime import Runtime
from tallymq._runtime.sending import UnitOfWork
from tallymq._transactions.home import Expected
from tallymq.exceptions import ConfigurationError
from tallymq.types import DeliveryPath


class BoundSessions(Protocol):
    """The binding of an ORM's session class by `bind()`. Its sessions send their messages when they commit."""

    session_class: type

    def covers(self, session: object, /) -> bool:
        """Return whether the binding applies to this session."""

    def pending_of(self, session: object, /) -> object:
        """Return the object that collects what the session will send when it commits."""

    def add(self, session: object, outgoing: Outgoing, timeout_s: float, /) -> None:
        """Queue a message until the session commits."""

    def add_failure(self, session: object, failure: FailedPublish, /) -> None:
        """Keep the session from committing, unless a rollback withdraws the failure."""

    def delivery_path_of(self, session: object, /) -> DeliveryPath | None:
        """Return the delivery path of the session's last transaction."""


class OpenTransactions:
    """The open transactions of one client. Any thread may use this object, each for its own connections."""

    def __init__(
        self,
        settings: Settings,
        by_status: bool,
        drive: Callable[[Flow[None]], None],
        expected: Expected,
        checked_topics: Container[str],
    ) -> None:
        self._expected = expected if settings.transport.identifies_database and not by_status else None
        self._checked_topics = () if settings.has_shipper else checked_topics
        self.policy = Policy.of(settings)
        self._drive = drive
        self._settings = settings
        self._outbox_group = settings.group if settings.mode == "outbox" else ""
        self._by_status = by_status
        self._by_connection: dict[int, UnitOfWork] = {}
        """Keyed by id(), because not every connection can be hashed. The value keeps the connection alive."""
        self.bindings: list[BoundSessions] = []

    def binding_of(self, session: object) -> BoundSessions | None:
        """Return the first binding that covers a session."""
        return next((each for each in self.bindings if each.covers(session)), None)

    def new(self, adapter: Adapter, connection: object, timeout_s: float | None = None) -> UnitOfWork:
        """Return a transaction that has not begun."""
        timeout_s = self._settings.timeout_s if timeout_s is None else timeout_s
        return UnitOfWork(
            adapter,
            connection,
            self._settings,
            timeout_s,
            self._by_status,
            self._outbox_group,
            self._drive,
            self._expected,
            self._checked_topics,
        )

    def of(self, connection: object) -> UnitOfWork | None:
        """Return the transaction that takes messages on this connection."""
        return self._by_connection.get(id(unwrapped(connection)))

    def takes_messages(self, connection: object) -> bool:
        """Return whether the connection has an open block or handler, or is a bound session."""
        return self.of(connection) is not None or self.binding_of(connection) is not None

    @contextmanager
    def publishing(self, connection: object) -> Iterator[None]:
        """Wrap a publish. If it raises, the transaction cannot commit, unless a rollback withdraws the failure."""
        try:
            yield
        except Exception as error:
            if connection is not None and isinstance(error, ConfigurationError):
                logged(error)
            if guard := guard_of(connection):
                guard.messages.add_failure(error)
            elif binding := self.binding_of(connection):
                binding.add_failure(connection, FailedPublish(error))
            raise

    def add(self, work: UnitOfWork) -> None:
        """Let a transaction that has begun take messages."""
        self._by_connection[id(unwrapped(work.connection))] = work

    def remove(self, work: UnitOfWork) -> None:
        """Take no more messages for a transaction: it is about to commit or roll back."""
        self._by_connection.pop(id(unwrapped(work.connection)), None)


class HandlerSender:
    """Commits what handlers publish together with their effects and inbox rows: see `inbox.Sender`."""

    def __init__(self, transactions: OpenTransactions, runtime: Runtime, *, inbox_is_checker: bool) -> None:
        self._transactions = transactions
        self._runtime = runtime
        self.policy = transactions.policy
        self._is_verified = inbox_is_checker
        """Whether checks are known to look at the inbox's database."""

    @contextmanager
    def collect(self, adapter: Adapter, connection: object, guard: Guard) -> Iterator[UnitOfWork]:
        """Collect the messages that are published on a handler's connection during the `with` block."""
        work = self._transactions.new(adapter, connection)
        work.is_of_handler = True
        work.guard = guard
        work.outgoing = guard.messages.queue
        self._transactions.add(work)
        try:
            yield work
        finally:
            self._transactions.remove(work)

    def commit(self, work: UnitOfWork) -> Flow[None]:
        """Store the messages, and commit the transaction."""
        if work.outgoing and not self._is_verified and not work.is_stamped:
            yield from sending.require_checkers_database(work)
            self._is_verified = True
        yield from sending.finish(work)

    def on_loop(self, call: EngineCall) -> object:
        """Serve a request of `commit` on the engine's loop."""
        return call.on(self._runtime)

    def from_thread(self, call: EngineCall) -> object:
        """Serve a request of `commit` from a handler's thread."""
        return call.from_thread(self._runtime)
