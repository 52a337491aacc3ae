"""The base of both clients: the decorators that register checks and consumers, and the databases that they use."""

from __future__ import annotations

import logging
import sys
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Any, Literal, TypeVar, Unpack

from tallymq._base.callables import check_function, name_of
from tallymq._base.flows import Flow
from tallymq._base.records import Outgoing, check_name, with_request_id
from tallymq._base.settings import Settings, check_seconds
from tallymq._base.topics import topic_request
from tallymq._consume.handler_names import fixed_identity, identity_of, identity_of_loop
from tallymq._consume.handlers import ConsumerSpec, Handler
from tallymq._consume.interceptor import Interceptor
from tallymq._consume.options import subscribe_spec
from tallymq._consume.signature import signature_of, warn_if_not_decoded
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
from tallymq.types import Body, DeliveryPath, Duration, MessageOptions, SubscribeOptions

if TYPE_CHECKING:
    from tallymq.proto.admin_pb2 import CreateTopicRequest
    from tallymq.sagas.definition import BaseSaga, SagaOptions
    from tallymq.sagas.progress import Step

log = logging.getLogger("tallymq")

AnyHandler = TypeVar("AnyHandler", bound=Handler)
AnyCheck = TypeVar("AnyCheck", bound=CheckFunction)
AnySaga = TypeVar("AnySaga", bound="BaseSaga")

CONCURRENCY_MAX = 1_024
BATCH_MAX = 1_000


class Registry(ABC):
    """Base of Tally and AsyncTally."""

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
        self.consumers: list[ConsumerSpec] = []
        self._groups: dict[str, set[str]] = {}
        """The groups of the registered consumers, by topic. It includes consumers that a worker command has removed
        from `consumers`.
        """
        self._topics: dict[str, CreateTopicRequest] = {}
        self._asked_to_start = 0
        """The length of `consumers` at the last start()."""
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

        sources = dict.fromkeys(filter(None, (self.checker, self._inbox, *(spec.source for spec in self.consumers))))
        if not sources:
            raise ConfigurationError("migrate() needs a database.", hint="Give the client database=.")
        return await migrate([without_sessions(each).unpooled for each in sources], self._timeout(timeout_s))

    def _subscription(self, topic: str, group: str, options: SubscribeOptions) -> ConsumerSpec:
        """Validate what `consumer()` and `receive()` share. The group is the service's, unless one is given."""
        if group or options.get("broadcast") or not self.settings.service:
            return subscribe_spec(topic, group, **options)
        return replace(subscribe_spec(topic, self.settings.service, **options), has_default_group=True)

    def _loop_subscription(self, topic: str, group: str, options: SubscribeOptions) -> ConsumerSpec:
        """Validate the arguments of `receive()`. The function that has called `receive()` counts as the handler."""
        spec = self._subscription(topic, group, options)
        # A script that has only imported the handlers may read their group, if it names that group.
        if spec.has_default_group or any(each.has_default_group for each in self._sharing(spec)):
            self._require_own_group(spec)
        return replace(spec, identify=identity_of_loop(sys._getframe(2)))

    def _sharing(self, spec: ConsumerSpec) -> list[ConsumerSpec]:
        """Return the other handlers of a consumer's topic and group."""
        same = (each for each in self.consumers if (each.group, each.topic) == (spec.group, spec.topic))
        return [] if spec.broadcast else [each for each in same if each.handler != spec.handler]

    def _require_own_group(self, spec: ConsumerSpec) -> None:
        """Refuse a second handler of a topic in the same group. Each would get only some of the messages."""
        if others := self._sharing(spec):
            raise ConfigurationError(
                f"{name_of(others[0].handler)} already consumes {spec.topic!r} in group {spec.group!r}. With a second "
                "consumer, each would get only some of the messages.",
                hint=f'Give the new consumer a group of its own, such as group="{spec.group}-audit". For more '
                "parallel calls of one handler, raise concurrency=.",
            )

    def _for_prepare(self, message: Outgoing) -> Outgoing:
        """Stamp the message of a `prepare()` with NO_DATABASE, if this client has an `@check` for its topic.

        Such a message has no marker row, so a client without the `@check` would otherwise roll it back.
        """
        return NO_DATABASE.put_on(message) if message.topic in self.functions else message

    def _sender(self, runtime: Runtime, inbox: Source | None) -> HandlerSender:
        return HandlerSender(self._transactions, runtime, inbox_is_checker=inbox is self.checker)

    def _interceptor(self, spec: ConsumerSpec) -> Interceptor:
        """Return a consumer's saga logic: the coordinator if it consumes a saga's replies, and else a participant."""
        from tallymq.sagas.participant import Participant

        return spec.interceptor or Participant(self, spec)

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
            if all(spec.source in (None, self.checker, self._saga_inbox) for spec in self.consumers):
                raise guard.state.refuse_with(_second_transaction)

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
            raise _no_transaction(connection, "start()")

        def count(change: int = -1) -> None:
            work.unawaited_starts += change

        count(1)
        return count

    def _saga(
        self,
        kind: type[AnySaga],
        name: str,
        steps: Sequence[Step],
        stuck_after: Duration,
        options: SagaOptions,
        current: Callable[[], Registry] | None = None,
    ) -> AnySaga:
        """Declare a saga, and register the consumer of its replies.

        `current` returns the client that the saga should use: this client, or the client that has replaced it.
        """
        from tallymq.sagas.coordinator import Coordinator

        coordinator = Coordinator(current or (lambda: self), name, steps, stuck_after)
        if unknown := options.keys() - {"inbox", "retry", "concurrency", "group_commit", "lease_s"}:
            raise TypeError(f"saga() has no argument {min(unknown)!r}.")
        if any(spec.topic == coordinator.reply_topic and spec.interceptor for spec in self.consumers):
            raise ConfigurationError(f"The client has a saga {name!r} already.")
        saga = kind(coordinator)
        if self.settings.service:
            self.declare_topic(coordinator.reply_topic)
        arguments: dict[str, Any] = {"inbox": self._saga_inbox or self.checker, **options}
        self.consumer(coordinator.reply_topic, group=coordinator.group, **arguments)(saga._handle_reply)
        identity = fixed_identity(f"saga {name}")
        self.consumers[-1] = replace(self.consumers[-1], interceptor=coordinator, identify=identity)
        return saga

    def _require_check_source(self) -> None:
        # A group that only defaults to the service's name does not show that the program prepares messages.
        is_producer = self.settings.group and self.settings.group != self.settings.service
        if is_producer and self.checker is None and not self.functions:
            raise ConfigurationError(
                f"The client is of producer group {self.settings.group!r} and can answer no check.",
                hint="Give it database=, checker= or an @check; leave group= out where it only publishes or consumes.",
            )

    def _warn_of_idle_consumers(self) -> None:
        """Warn once, on close, about consumers that were registered but never started."""
        idle = self.consumers[self._asked_to_start :]
        if idle:
            topics = ", ".join(dict.fromkeys(spec.topic for spec in idle))
            log.warning("Consumers of %s were registered and never started: call start() or run() after that", topics)
        self._asked_to_start = len(self.consumers)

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

    way = delivery_path
    """The earlier name of `delivery_path`."""

    def declare_topic(
        self,
        name: str,
        *,
        queues: int | None = None,
        order: Literal["key"] | None = None,
        priority: bool = False,
        retention: Duration | None = None,
        retention_bytes: int | None = None,
        dedup_window: Duration | None = None,
        spread: bool = False,
        beside: str | None = None,
    ) -> None:
        """Have a topic created if it is missing, in start() or before its first use. This call needs no server.

        An existing topic is never changed. If it lacks the declared `order` or `priority`, start() fails.

        Args:
            name: The topic.
            queues: The number of queues, 1 to 1,024 (default 4, or the server's `default_queues`).
                With `priority`, the number per priority (default 1).
            order: "key" delivers the messages of each key in order.
            priority: Deliver messages with a higher `priority=` first. It cannot be combined with `order`.
            retention: How long messages are kept at least. By default 7 days.
            retention_bytes: The most data to keep per queue. By default there is no limit.
            dedup_window: How long a `request_id` is remembered, 1 minute to 7 days. By default an hour.
            spread: Place the queues on different shards.
            beside: Place the queues on the shards of this topic, which makes a transaction with both cheaper.
                It must exist or be declared too. If the topic ends up elsewhere, a warning is logged.

        Raises:
            ConfigurationError: An option is invalid, or the topic was declared with other options.

        Example:
            tally.declare_topic("transfers", order="key")
        """
        request = topic_request(name, queues, order, priority, retention, retention_bytes, dedup_window, spread, beside)
        # The other topic is created first, so the declarations must not form a circle.
        while beside in self._topics and beside != name:
            beside = self._topics[beside].beside
        if beside == name:
            raise ConfigurationError(f"Topics {name!r} and {request.beside!r} are declared beside each other.")
        plain = topic_request(name)
        if self._topics.get(name, plain) == plain:
            self._topics[name] = request
        elif request not in (plain, self._topics[name]):
            raise ConfigurationError(f"Topic {name!r} is declared already, with other options.")

    def check(self, topic: str) -> Callable[[AnyCheck], AnyCheck]:
        """Return a decorator that registers a transaction check for a topic.

        The function takes a `HalfMessage` and returns a `Decision`. It is needed only when no marker row records the
        outcome. It decides all of the topic's half messages, except those of a client that uses the outbox.
        A transaction with one decision for several topics is checked under the topic of its first message.
        Call start() or run() afterwards, so that checks are answered before the client's first send.

        Args:
            topic: The topic whose half messages the function decides.

        Raises:
            ConfigurationError: The client has no `group`, the topic already has a check, or the function cannot be run.

        Example:
            @tally.check("transfers")
            def was_debited(half: HalfMessage) -> Decision:
                return Decision.COMMIT if ledger.has(half.key) else Decision.ROLLBACK
        """
        if callable(topic):
            raise ConfigurationError("@check needs a topic.", hint='Write @tally.check("transfers").')
        check_name(topic, "Topic")
        self._require_group("@check")

        def register(function: AnyCheck) -> AnyCheck:
            check_function(function, "check")
            if topic in self.functions:
                raise ConfigurationError(f"Topic {topic!r} has a check already.")
            self.functions[topic] = function
            return function

        return register

    def consumer(
        self,
        topic: str,
        *,
        group: str = "",
        concurrency: int = 8,
        inbox: object = None,
        batch: int = 0,
        group_commit: int = 0,
        handler_timeout_s: float | None = None,
        abandon_after_s: float | None = None,
        decode: bool | None = None,
        **options: Unpack[SubscribeOptions],
    ) -> Callable[[AnyHandler], AnyHandler]:
        """Return a decorator that registers a handler of `(message)` or, with an inbox, `(message, db)`.

        The message is acknowledged if the handler returns. If it raises, the message is retried until `retry` runs out.

        If the first parameter is annotated with a dataclass or pydantic model (with `batch`, a list of one), that
        parameter gets the decoded body, and a further parameter annotated `Message` gets the message. A body that does
        not fit becomes a dead letter at once, and the handler is not called.

        Args:
            topic: The topic to consume.
            group: The consumer group, by default the client's `service`. Its consumers share the messages, so a second
                handler of a topic needs a group of its own. Not with `broadcast`.
            concurrency: Concurrent handler calls, 1 to 1,024.
            inbox: Where `db` comes from, in place of the client's `inbox`. The handler's transaction is opened and
                committed for it, and a duplicate message is acknowledged without a call. False says that the handler is
                meant to have no `db`, and may run twice. A client with a database refuses such a handler otherwise.
            batch: Pass the handler lists of up to this many messages (1 to 1,000), in one transaction. If a call fails,
                its messages are retried in lists of one.
            group_commit: Let up to this many messages (1 to 1,000) that have already arrived share one database
                transaction. The handler still takes `(message, db)`. If one call fails, all are rolled back and run
                again one at a time, so whatever the handler does outside `db` may happen twice.
            handler_timeout_s: Fail an attempt that takes longer. An async handler is cancelled; a blocking one is
                abandoned: it goes on in its thread, but its `db` cannot commit and, except on SQLite, loses its locks.
            abandon_after_s: Also abandon an async handler that is still running this long after its cancellation. By
                default the worker waits for it, and a handler that catches the cancellation may finish and commit.
            decode: Whether the handler gets the decoded body instead of a `Message`. By default it does if its
                annotation asks for a model and it has no other decorator, which might expect a `Message`.
            **options: `retry`, `ordered`, `start_at`, `tags`, `where`, `broadcast` and more: see `SubscribeOptions`.

        Raises:
            ConfigurationError: An option is invalid, or the handler cannot be run or lacks both `db` and `inbox=False`.

        Example:
            @tally.consumer("transfers")
            def credit(message: Message, db: sqlite3.Connection) -> None:
                db.execute("UPDATE account SET balance = balance + ? WHERE id = 2", [message.json()["amount"]])

            @tally.consumer("transfers", group="audit", inbox=False)
            def record(transfer: Transfer, message: Message) -> None:
                print(message.id, transfer.amount)
        """
        spec = self._subscription(topic, group, options)
        _check_handler_options(concurrency, batch, group_commit)
        _check_time_limits(handler_timeout_s, abandon_after_s)
        spec = replace(spec, concurrency=concurrency, timeout_s=handler_timeout_s, abandon_after_s=abandon_after_s)
        spec = replace(spec, batch=batch or group_commit, group_commit=group_commit > 0)
        return self._handler_decorator(spec, inbox, takes_batch=batch > 0, decode=decode)

    def _handler_decorator(
        self, spec: ConsumerSpec, inbox: object, *, takes_batch: bool, decode: bool | None
    ) -> Callable[[AnyHandler], AnyHandler]:
        source = self._inbox if inbox is None else None if inbox is False else self._inbox_source(inbox)

        def register(handler: AnyHandler) -> AnyHandler:
            check_function(handler, "handler")
            signature = signature_of(handler, batch=takes_batch, decode=decode)
            warn_if_not_decoded(handler, signature)
            if source is not None and not (signature.wants_database or spec.broadcast):
                raise ConfigurationError(
                    f"The handler {name_of(handler)} of {spec.topic!r} takes no db, so its work may happen twice.",
                    hint="Let it take (message, db) and write through db, or pass inbox=False if a repeat is harmless.",
                )
            used = source if signature.wants_database else None
            self._add(replace(spec, handler=handler, signature=signature, source=used, identify=identity_of(handler)))
            return handler

        return register

    def _add(self, spec: ConsumerSpec) -> None:
        if spec.signature.wants_database and spec.source is None:
            raise ConfigurationError(
                "A handler of (message, db) needs inbox= or database=.",
                hint="Give a URL, an engine, a pool, a session maker or a function that connects.",
            )
        if spec.is_async and not self._takes_async:
            raise ConfigurationError("A Tally runs blocking handlers.", hint="Use def, or AsyncTally.")
        if spec.group_commit and spec.source is None:
            raise ConfigurationError("group_commit is for a handler of (message, db).", hint="Leave it out.")
        if spec.broadcast and spec.source is not None:
            raise ConfigurationError("A broadcast handler has no inbox.", hint="Leave out its db parameter.")
        self._require_own_group(spec)
        self._groups.setdefault(spec.topic, set()).add(spec.group)
        self.consumers.append(replace(spec, async_client=self._takes_async))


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


def _check_handler_options(concurrency: int, batch: int, group_commit: int) -> None:
    if not 1 <= concurrency <= CONCURRENCY_MAX:
        raise ConfigurationError(f"concurrency is 1 to {CONCURRENCY_MAX}, not {concurrency}.")
    if not 0 <= batch <= BATCH_MAX:
        raise ConfigurationError(f"batch is 1 to {BATCH_MAX:,}, or 0 for one message at a time, not {batch}.")
    if type(group_commit) is not int or not 0 <= group_commit <= BATCH_MAX:
        raise ConfigurationError(f"group_commit is a number of messages, at most {BATCH_MAX:,}, not {group_commit!r}.")
    if batch and group_commit:
        raise ConfigurationError("A batch is one transaction already.", hint="Leave out batch= or group_commit=.")


def _check_time_limits(handler_timeout_s: float | None, abandon_after_s: float | None) -> None:
    for name, limit_s in (("handler_timeout_s", handler_timeout_s), ("abandon_after_s", abandon_after_s)):
        if limit_s is not None:
            check_seconds(name, limit_s)
            if not limit_s > 0:
                raise ConfigurationError(f"{name} is above 0, or None for no limit, not {limit_s}.")
    if abandon_after_s is not None and handler_timeout_s is None:
        raise ConfigurationError("abandon_after_s needs handler_timeout_s.")


def _by_status(check_by: str, checker: object) -> bool:
    if check_by not in {"marker", PG_XACT_STATUS}:
        raise ConfigurationError(f'check_by is "marker" or "{PG_XACT_STATUS}", not {check_by!r}.')
    if check_by == PG_XACT_STATUS and checker is None:
        raise ConfigurationError(f'check_by="{PG_XACT_STATUS}" needs checker= or database=, the database to ask.')
    return check_by == PG_XACT_STATUS
