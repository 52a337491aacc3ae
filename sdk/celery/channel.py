"""A kombu channel: translates AMQP's methods to the broker's calls."""

import itertools
import os
import uuid
import weakref
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Any, NamedTuple, Protocol

from kombu import Connection
from kombu.exceptions import ChannelError, OperationalError
from kombu.message import Message
from kombu.transport.base import StdChannel

from tallymq.celery.broker import Broker
from tallymq.celery.mailboxes import Mailbox
from tallymq.celery.notices import no_effect
from tallymq.celery.payloads import PRIORITY_MAX, Delivery, Outcome, Payload, has_expired
from tallymq.celery.routing import Declared
from tallymq.celery.subscriptions import Subscription, poll
from tallymq.celery.topics import POLL_RETRY_S
from tallymq.celery.window import Window
from tallymq.exceptions import ConfigurationError, DecodeError, TallyError, Unavailable, UnknownTopic


class Owner(Protocol):
    """The connection, as its channels see it."""

    client: Connection

    def wake(self) -> None:
        """Announce a message. Any thread may call it."""

    def forget(self, channel: Channel) -> None:
        """Drop a closed channel."""


class QueueDeclared(NamedTuple):
    """AMQP's reply to a declaration."""

    queue: str
    message_count: int
    consumer_count: int


class _Consumer(NamedTuple):
    queue: str
    sources: list[Mailbox | Subscription]
    no_ack: bool
    callback: Callable[[Message], None]


@contextmanager
def _translated() -> Iterator[None]:
    """Raise the error that Celery's users catch. kombu retries after Unavailable, which stored nothing."""
    try:
        yield
    except Unavailable, ConfigurationError:
        raise
    except TallyError as error:
        raise OperationalError(str(error)) from error


def _next_unexpired(take: Callable[[], Delivery | None]) -> Delivery | None:
    while (delivery := take()) is not None and has_expired(delivery.payload):
        delivery.settle("ack")
    return delivery


def _warn_of_arguments(owner: str, arguments: object) -> None:
    """Warn of RabbitMQ's arguments, except those that every queue fulfils: it is replicated, and has priorities."""
    for name, value in arguments.items() if isinstance(arguments, dict) else ():
        if name in {"max_priority", "x-max-priority"}:
            if isinstance(value, int) and value > PRIORITY_MAX + 1:
                no_effect(f"{name} of {owner}", f"priorities are 0 to {PRIORITY_MAX}")
        elif value is not None and name != "x-queue-type":
            no_effect(f"{name} of {owner}", "a message stays in its queue until it is finished or a dead letter")


class Channel(StdChannel):  # type: ignore[misc]
    """Used by one thread at a time, except that any thread may settle a message."""

    def __init__(self, connection: Owner, broker: Broker, channel_id: int) -> None:
        self.connection: Owner | None = connection
        self.channel_id = channel_id
        self.events: dict[str, set[object]] = defaultdict(set)
        self._wake: Callable[[], None] = lambda: connection.wake()
        """A function of its own, because a mailbox tells its consumers apart by it."""
        self._broker = broker
        self._connect_timeout_s = connection.client.connect_timeout
        self._window = Window(broker.options.lease_s)
        self._consumers: dict[str, _Consumer] = {}
        self._subscriptions: list[Subscription] = []
        self._unsettled: dict[int, Delivery] = {}
        self._tags = itertools.count(1)
        self._pid = os.getpid()

    # Declarations.

    def exchange_declare(self, exchange: str = "", **options: object) -> None:
        """Note an exchange's type."""
        kind = str(options.get("type") or "direct")
        if kind not in {"direct", "topic", "fanout"}:
            raise ConfigurationError(
                f"Exchange {exchange!r} has the type {kind!r}.", hint="Use direct, topic or fanout."
            )
        _warn_of_arguments(f"exchange {exchange!r}", options.get("arguments"))
        if not options.get("passive"):
            self._broker.routing.exchange_types[exchange] = kind

    def exchange_delete(self, exchange: str, **_options: object) -> None:
        """Forget an exchange."""
        self._broker.routing.exchange_types.pop(exchange, None)

    def prepare_queue_arguments(self, arguments: dict[str, Any], **options: float | None) -> dict[str, Any]:
        """Pass a queue's `expires` and limits on to `queue_declare`."""
        return {**arguments, **options}

    def queue_declare(
        self, queue: str = "", passive: bool = False, arguments: dict[str, Any] | None = None, **options: object
    ) -> QueueDeclared:
        """Note a queue, whose topic is created on first use. With `passive`, count its messages instead."""
        ends_with_consumer = bool(options.get("auto_delete") or options.get("exclusive"))
        broker, queue = self._broker, queue or f"amq.{'tmp' if ends_with_consumer else 'gen'}-{uuid.uuid4()}"
        with _translated():
            if passive:
                return QueueDeclared(queue, self._count(queue), 0)
            declared = Declared.of(
                queue,
                is_durable=bool(options.get("durable")),
                ends_with_consumer=ends_with_consumer,
                expires_s=(arguments or {}).get("expires"),
            )
            if not broker.routing.queues.setdefault(queue, declared).is_temporary:
                _warn_of_arguments(f"queue {queue!r}", arguments)
            if (options.get("auto_delete") and options.get("durable")) or queue.startswith("amq.tmp-"):
                # A queue of `rpc://` has no binding, and its results may arrive before its consumer starts.
                broker.mailboxes.open(queue)
        return QueueDeclared(queue, 0, 0)

    def _count(self, queue: str) -> int:
        broker = self._broker
        count = mailbox.size if (mailbox := broker.mailboxes.find(queue)) else 0
        try:
            return count + broker.topics.backlog(broker.options.topic_of_queue(queue))
        except UnknownTopic:
            if queue in broker.routing.queues:
                return count
            raise ChannelError(f"NOT_FOUND - no queue {queue!r}", (50, 10), "Queue.declare", 404) from None

    def queue_bind(self, queue: str, exchange: str = "", routing_key: str = "", **_options: object) -> None:
        """Bind a queue. A temporary one receives from now on: replies may arrive before its consumer starts."""
        self._broker.routing.bind(queue, exchange, routing_key)
        if self._broker.routing.is_temporary(queue):
            with _translated():
                self._broker.mailboxes.open(queue)

    def queue_unbind(self, queue: str, exchange: str = "", routing_key: str = "", **_options: object) -> None:
        """Remove a binding."""
        self._broker.routing.unbind(queue, exchange, routing_key)

    def queue_purge(self, queue: str, **_options: object) -> int:
        """Discard a queue's messages, and return how many they were."""
        mailbox = self._broker.mailboxes.find(queue)
        count = 0 if mailbox is None else len(list(iter(mailbox.take, None)))
        with _translated():
            return count + self._broker.topics.purge(self._broker.options.topic_of_queue(queue))

    def queue_delete(self, queue: str, if_empty: bool = False, **_options: object) -> None:
        """Delete a queue and its topic."""
        broker = self._broker
        if broker.routing.reads_topic(queue, no_ack=True):
            topic = broker.options.topic_of_queue(queue)
            with _translated(), suppress(UnknownTopic):
                if if_empty and broker.topics.backlog(topic):
                    return
                broker.topics.delete(topic)
        broker.mailboxes.close(queue)
        broker.routing.forget(queue)

    def after_reply_message_received(self, _queue: str) -> None:
        """Make kombu declare the reply queue again before the next command, which opens its mailbox in time."""
        self.connection.client.declared_entities.clear()  # type: ignore[union-attr]

    # Publishing.

    def prepare_message(
        self,
        body: str | bytes,
        priority: int | None = None,
        content_type: str | None = None,
        content_encoding: str | None = None,
        headers: dict[str, Any] | None = None,
        properties: dict[str, Any] | None = None,
    ) -> Payload:
        """Return the message that `basic_publish` takes."""
        return {
            "body": body,
            "content-type": content_type,
            "content-encoding": content_encoding,
            "headers": {} if headers is None else headers,
            "properties": {"priority": priority or 0, **(properties or {})},
        }

    def basic_publish(
        self,
        message: Payload,
        exchange: str = "",
        routing_key: str = "",
        timeout: float | None = None,
        confirm_timeout: float | None = None,
        **options: object,
    ) -> None:
        """Publish a message, within the shorter of the timeouts. With `immediate` it joins no transaction."""
        if options.get("mandatory"):
            no_effect("mandatory=True", "no message is returned, but a task without a queue raises an error")
        timeout_s = min(filter(None, (timeout, confirm_timeout)), default=None)
        with _translated():
            self._broker.publish(
                message,
                exchange or "",
                routing_key or "",
                timeout_s,
                self._connect_timeout_s,
                is_immediate=bool(options.get("immediate")),
            )

    # Consuming.

    def basic_qos(self, prefetch_size: int = 0, prefetch_count: int = 0, apply_global: bool = False) -> None:
        """Limit the unacknowledged messages of all stored queues together."""
        self._window.resize(prefetch_count)

    def basic_consume(
        self, queue: str, no_ack: bool, callback: Callable[[Message], None], consumer_tag: str, **options: object
    ) -> str:
        """Start a consumer."""
        _warn_of_arguments(f"the consumer of {queue!r}", options.get("arguments"))
        broker = self._broker
        consumer = self._consumers[consumer_tag] = _Consumer(queue, [], no_ack, callback)
        with _translated():
            if broker.routing.reads_broadcasts(queue):
                mailbox = broker.mailboxes.open(queue)
                mailbox.wakes.add(weakref.ref(self._wake, mailbox.wakes.discard))
                consumer.sources.append(mailbox)
            if broker.routing.reads_topic(queue, no_ack=no_ack):
                self._subscriptions.append(Subscription(broker.receive(queue), self._window, self._wake))
                consumer.sources.append(self._subscriptions[-1])
        self._wake()
        return consumer_tag

    def basic_cancel(self, consumer_tag: str) -> None:
        """Stop a consumer."""
        consumer = self._consumers.pop(consumer_tag, None)
        if consumer is None or os.getpid() != self._pid:
            return
        for source in consumer.sources:
            if isinstance(source, Subscription):
                source.cancel()
            else:
                self._broker.mailboxes.leave(consumer.queue, self._wake)

    def basic_get(self, queue: str, no_ack: bool = False) -> Message | None:
        """Return a queue's next message, if it has one."""
        with _translated():
            delivery = _next_unexpired(lambda: self._poll(queue))
        return None if delivery is None else self._message(delivery, no_ack=no_ack)

    def _poll(self, queue: str) -> Delivery | None:
        broker = self._broker
        # A consumer of this channel may have prefetched it, as after `SimpleQueue.get()`.
        sources = [source for each in self._consumers.values() if each.queue == queue for source in each.sources]
        if broker.routing.is_temporary(queue):
            sources.append(broker.mailboxes.open(queue))
        for source in sources:
            delivery = source.take_soon(POLL_RETRY_S) if isinstance(source, Subscription) else source.take()
            if delivery is not None:
                return delivery
        if not broker.routing.reads_topic(queue, no_ack=True):
            return None
        while wait_s := broker.topics.poll_wait_s(broker.options.topic_of_queue(queue)):
            with suppress(DecodeError):
                return poll(broker.receive(queue, limit=1, idle_timeout_s=wait_s))
        return None

    def deliver(self) -> bool:
        """Pass one message to its consumer, taking the consumers in turn. Return False if none has arrived."""
        for tag, consumer in self._consumers.items():
            for source in consumer.sources:
                if (delivery := _next_unexpired(source.take)) is not None:
                    self._consumers[tag] = self._consumers.pop(tag)
                    consumer.callback(self._message(delivery, no_ack=consumer.no_ack))
                    return True
        return False

    def _message(self, delivery: Delivery, *, no_ack: bool) -> Message:
        payload, tag = delivery.payload, next(self._tags)
        if no_ack:
            delivery.settle("ack")
        else:
            self._unsettled[tag] = delivery
        return Message(
            body=payload["body"],
            delivery_tag=tag,
            content_type=payload.get("content-type"),
            content_encoding=payload.get("content-encoding"),
            delivery_info=payload["properties"]["delivery_info"],
            properties=payload["properties"],
            headers=payload["headers"],
            channel=self,
        )

    def basic_ack(self, delivery_tag: int, multiple: bool = False) -> None:
        """Acknowledge a message, or with `multiple` all up to it."""
        for tag in [tag for tag in list(self._unsettled) if tag <= delivery_tag] if multiple else [delivery_tag]:
            self.settle(tag, "ack")

    def basic_reject(self, delivery_tag: int, requeue: bool = False) -> None:
        """Fail a message's attempt, or without `requeue` make it a dead letter."""
        self.settle(delivery_tag, "requeue" if requeue else "reject")

    def basic_recover(self, requeue: bool = False) -> None:
        """Give back all unacknowledged messages, without using their attempts."""
        for tag in list(self._unsettled):
            self.settle(tag, "release")

    def settle(self, tag: int, outcome: Outcome) -> None:
        """Report the outcome of a message, unless it is settled already."""
        if (delivery := self._unsettled.pop(tag, None)) is not None:
            delivery.settle(outcome)

    def close(self) -> None:
        """Give back the unacknowledged messages, and wait until all outcomes are sent. Idempotent."""
        connection, self.connection = self.connection, None
        if connection is None:
            return
        connection.forget(self)
        # kombu closes inherited connections in a forked child. Their consumers are the parent's.
        if os.getpid() == self._pid:
            for tag in list(self._consumers):
                self.basic_cancel(tag)
            self.basic_recover()
            for subscription in self._subscriptions:
                subscription.close()
