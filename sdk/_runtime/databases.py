"""The databases of a client: its checker and inbox, and the transactions that its messages join."""

from abc import ABC, abstractmethod
from collections.abc import Callable
from dataclasses import replace
from typing import Any

from tallymq._base.call_sites import logged
from tallymq._base.flows import Flow
from tallymq._base.records import Outgoing, with_request_id
from tallymq._base.settings import Settings, check_seconds
from tallymq._db.adapter import adapter_of, packages_of, unscoped
from tallymq._db.guard import current_guards, repeats
from tallymq._db.identity import NO_DATABASE
from tallymq._db.sources import Source, source_of, without_sessions
from tallymq._db.status import GROUP_ENDING, PG_XACT_STATUS
from tallymq._inbox.causes import identified
from tallymq._inbox.keepalive import Keepalive
from tallymq._runtime.handles import BaseTransaction
from tallymq._runtime.open_transactions import HandlerSender, OpenTransactions
from tallymq._runtime.runtime import Runtime
from tallymq._runtime.sending import UnitOfWork
from tallymq._transactions.checks import CheckFunction
from tallymq._transactions.home import Expected
from tallymq.exceptions import ConfigurationError
from tallymq.types import Body, DeliveryPath, MessageOptions


class ClientDatabases(ABC):
    """The part of both clients that works with the application's databases. `Registry` builds on it."""

    _takes_async = False

    def __init__(
        self, settings: Settings, checker: object, inbox: object, check_by: str = "marker", database: object = None
    ) -> None:
        self._saga_inbox: Source | None = None
        """The source of `database=`, if the checker is derived from it. Saga callbacks use it, so that they get the
        same kind of `db` as handlers.
        """
        if database is not None:
            source = source_of(database)
            inbox = source if inbox is None else inbox
            if checker is None and settings.group:
                checker, self._saga_inbox = without_sessions(source), source
        self.by_status = _by_status(check_by, checker)
        self.settings = replace(settings, group=settings.group + GROUP_ENDING) if self.by_status else settings
        self.checker: Source | None = None if checker is None else source_of(checker)
        self.functions: dict[str, CheckFunction] = {}
        self._expected = Expected()
        self._keepalive = Keepalive(is_on=settings.database_keepalive, timeout_ms=settings.database_tcp_timeout_ms)
        self._transactions = OpenTransactions(
            settings, self.by_status, self._drive_in_listener, self._expected, self.functions
        )
        self._checker_argument = checker
        self._inbox: Source | None = None if inbox is None else self._inbox_source(inbox)
        if self.checker is not None:
            self._require_group("checker=")
            if self.checker.gives_sessions:
                # A session may span several databases, and its listeners may begin transactions.
                raise ConfigurationError("Checks need connections, not sessions.", hint="Give checker= the engine.")
        if settings.has_shipper:
            option = 'fallback="outbox"' if settings.fallback else 'mode="outbox"'
            self._require_checker(option)
            if self.by_status:
                # A half message that was stored despite a timeout must roll back, because its message is in the outbox
                # too. With marker rows it does, since it has no marker. pg_xact_status would report the transaction as
                # committed, and the message would be delivered twice.
                raise ConfigurationError(f'{option} does not go together with check_by="{PG_XACT_STATUS}".')

    @abstractmethod
    def _drive_in_listener(self, flow: Flow[None]) -> None:
        """Run a flow from a listener of an ORM, which cannot await."""

    @abstractmethod
    def _consumer_inboxes(self) -> list[Source]:
        """Return the inbox of each consumer that has one."""

    def _timeout(self, timeout_s: float | None) -> float:
        if timeout_s is None:
            return self.settings.timeout_s
        check_seconds("timeout_s", timeout_s)
        return timeout_s

    def _require_group(self, what: str) -> None:
        if not self.settings.group:
            raise ConfigurationError(f"{what} needs a producer group.", hint="Give the client service= or group=.")

    def _require_checker(self, what: str) -> None:
        self._require_group(what)
        if self.checker is None:
            raise ConfigurationError(
                f"{what} needs checker= or database=, to resolve transactions in doubt.",
                hint="Give the client a URL, an engine, a pool, or a function that connects to the same database.",
            )

    def _inbox_source(self, inbox: object) -> Source:
        """Return the inbox's source. If `inbox` equals the `checker` argument, reuse the checker's source, so that the
        two databases need not be compared later.
        """
        return self.checker if self.checker is not None and inbox == self._checker_argument else source_of(inbox)

    async def _migrate(self, timeout_s: float | None) -> list[str]:
        from tallymq._db.migration import migrate

        sources = dict.fromkeys(filter(None, (self.checker, self._inbox, *self._consumer_inboxes())))
        if not sources:
            raise ConfigurationError("migrate() needs a database.", hint="Give the client database=.")
        return await migrate([without_sessions(each).unpooled for each in sources], self._timeout(timeout_s))

    def _for_prepare(self, message: Outgoing) -> Outgoing:
        """Stamp the message of a `prepare()` with NO_DATABASE, if this client has an `@check` for its topic.

        Such a message has no marker row, so a client without the `@check` would otherwise roll it back.
        """
        return NO_DATABASE.put_on(message) if message.topic in self.functions else message

    def _sender(self, runtime: Runtime, inbox: Source | None) -> HandlerSender:
        return HandlerSender(self._transactions, runtime, inbox_is_checker=inbox is self.checker)

    def _transaction_on(self, connection: object, timeout_s: float | None) -> UnitOfWork:
        """Return a new transaction for a block, or the handler's if `connection` is a handler's `db`."""
        self._require_checker("transaction()")
        connection = unscoped(connection)
        adapter = adapter_of(connection)
        if adapter.is_async and not self._takes_async:
            raise ConfigurationError("A Tally takes blocking connections.", hint="Use AsyncTally with an async one.")
        if self._takes_async and not adapter.is_async:
            raise ConfigurationError("An AsyncTally takes async connections.", hint="Use Tally with a blocking one.")
        work = self._transactions.of(connection)
        if work is None or not work.is_of_handler:
            # A session may have joined the handler's connection. Any other session is refused when it commits.
            if not hasattr(connection, "flush"):
                self._require_no_handler()
            return self._transactions.new(adapter, connection, self._timeout(timeout_s))
        self._shorten_timeout(work, timeout_s)
        return work

    def _require_no_handler(self) -> None:
        """Refuse a second transaction in a handler's own database."""
        for guard in current_guards():
            work = self._transactions.of(guard.link.connection)
            if work is None or not work.is_of_handler:
                continue
            # A block runs in the checker's database. If an inbox is elsewhere, its db cannot take the block's place.
            if all(inbox in (self.checker, self._saga_inbox) for inbox in self._consumer_inboxes()):
                raise logged(guard.state.refuse_with(_second_transaction))

    def _shorten_timeout(self, work: UnitOfWork, timeout_s: float | None) -> None:
        if timeout_s is not None:
            work.timeout_s = min(work.timeout_s, self._timeout(timeout_s))

    def _queue_or_encode(
        self,
        db: object,
        topic: str,
        body: Body,
        request_id: str | None,
        timeout_s: float | None,
        options: MessageOptions,
    ) -> Outgoing | None:
        """Queue the message of a publish() for the commit of `db`. Without `db`, return it to be sent at once."""
        db = unscoped(db)
        with self._transactions.publishing(db):
            sent = self.settings.outgoing(topic, body, options)
            if request_id is not None:
                sent = with_request_id(sent, request_id, db)
            if db is None:
                return sent
            repeats.record(sent)
            if (named := identified(db, sent)) is not None:
                self._publish_with(db, named, timeout_s)
        return None

    def _publish_with(self, connection: object, message: Outgoing, timeout_s: float | None) -> None:
        """Queue a message for the commit of a bound session, a block or a handler's transaction."""
        work = self._transactions.of(connection)
        if binding := self._transactions.binding_of(connection):
            binding.add(connection, message, self._timeout(timeout_s))
            return
        if work is None:
            raise _no_transaction(connection, "publish()")
        self._require_checker("publish() in a handler's transaction")
        self._shorten_timeout(work, timeout_s)
        work.add(message)

    def _connection_of(self, transaction: object) -> object:
        """Return the connection of a `Transaction`. Any other value is assumed to be a connection or a session."""
        if not isinstance(transaction, BaseTransaction):
            return unscoped(transaction)
        transaction._require_open()
        return transaction._work.connection

    def _expect_await(self, connection: object) -> Callable[[], None]:
        """Keep the connection's transaction from committing until the returned function is called."""
        work: Any = self._transactions.of(connection)
        if work is None and (binding := self._transactions.binding_of(connection)):
            work = binding.pending_of(connection)
        if work is None:
            raise logged(_no_transaction(connection, "start()"))

        def count(change: int = -1) -> None:
            work.unawaited_starts += change

        count(1)
        return count

    def delivery_path(self, session: object) -> DeliveryPath | None:
        """Return how the messages of a bound session's last transaction were sent.

        Args:
            session: An SQLAlchemy session whose class or session maker was passed to bind().

        Returns:
            The delivery path. None if the transaction had no messages, did not commit, or has some and is still open.

        Raises:
            ConfigurationError: The session is not bound to this client.

        Example:
            session.commit()
            print(tally.delivery_path(session))
        """
        if (binding := self._transactions.binding_of(session)) is None:
            raise _not_bound(session)
        return binding.delivery_path_of(session)


def _not_bound(session: object) -> ConfigurationError:
    return ConfigurationError(
        f"Sessions of {type(session).__name__} are not bound to this client.",
        hint="Call bind() with the session class or session maker once, at start.",
    )


def _second_transaction() -> ConfigurationError:
    return ConfigurationError(
        "transaction() was given a second connection in a handler. It would commit by itself, on every attempt.",
        hint="Give it the handler's db. For work that must survive a failure, use the second connection without "
        "transaction(), and publish with immediate=True.",
    )


def _no_transaction(connection: object, method: str) -> ConfigurationError:
    if "sqlalchemy" in packages_of(connection) and hasattr(connection, "flush"):
        return _not_bound(connection)
    return ConfigurationError(
        f"This client has no transaction open on the {type(connection).__name__} that {method} was given.",
        hint="Give it the db of one of this client's handlers while that runs, the connection of an open "
        "transaction() block, or a bound SQLAlchemy session.",
    )


def _by_status(check_by: str, checker: object) -> bool:
    if check_by not in {"marker", PG_XACT_STATUS}:
        raise ConfigurationError(f'check_by is "marker" or "{PG_XACT_STATUS}", not {check_by!r}.')
    if check_by == PG_XACT_STATUS and checker is None:
        raise ConfigurationError(f'check_by="{PG_XACT_STATUS}" needs checker= or database=, the database to ask.')
    return check_by == PG_XACT_STATUS
