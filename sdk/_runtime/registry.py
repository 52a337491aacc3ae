"""The base of both clients: it registers topics, checks, consumers and sagas."""

import logging
import sys
from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Any, Literal, Unpack

from tallymq._base.callables import check_function, name_of
from tallymq._base.records import check_name
from tallymq._base.settings import Settings, check_seconds
from tallymq._base.topics import topic_request
from tallymq._consume.handler_names import fixed_identity, identity_of, identity_of_loop
from tallymq._consume.interceptor import Interceptor
from tallymq._consume.options import subscribe_spec
from tallymq._consume.signature import signature_of, warn_if_not_decoded
from tallymq._consume.spec import ConsumerSpec, Handler
from tallymq._db.sources import Source
from tallymq._runtime.databases import ClientDatabases
from tallymq._transactions.checks import CheckFunction
from tallymq.exceptions import ConfigurationError
from tallymq.types import Duration, SubscribeOptions

if TYPE_CHECKING:
    from tallymq.proto.admin_pb2 import CreateTopicRequest
    from tallymq.sagas.definition import BaseSaga, SagaOptions
    from tallymq.sagas.progress import Step

log = logging.getLogger("tallymq")


CONCURRENCY_MAX = 1_024
BATCH_MAX = 1_000


class Registry(ClientDatabases):
    """Base of Tally and AsyncTally."""

    def __init__(
        self, settings: Settings, checker: object, inbox: object, check_by: str = "marker", database: object = None
    ) -> None:
        self.consumers: list[ConsumerSpec] = []
        self._groups: dict[str, set[str]] = {}
        """The groups of the registered consumers, by topic. It includes consumers that a worker command has removed
        from `consumers`.
        """
        self._topics: dict[str, CreateTopicRequest] = {}
        self._asked_to_start = 0
        """The length of `consumers` at the last start()."""
        super().__init__(settings, checker, inbox, check_by, database)

    def _consumer_inboxes(self) -> list[Source]:
        return [spec.source for spec in self.consumers if spec.source is not None]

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

    def _interceptor(self, spec: ConsumerSpec) -> Interceptor:
        """Return a consumer's saga logic: the coordinator if it consumes a saga's replies, and else a participant."""
        from tallymq.sagas.participant import Participant

        return spec.interceptor or Participant(self, spec)

    def _saga[AnySaga: BaseSaga](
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

    def check[AnyCheck: CheckFunction](self, topic: str) -> Callable[[AnyCheck], AnyCheck]:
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

    def consumer[AnyHandler: Handler](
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
        not fit fails the attempt, and the handler is not called.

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

    def _handler_decorator[AnyHandler: Handler](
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
