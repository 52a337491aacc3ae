"""What all kombu connections of a process share for one URL and set of options: the client, bindings and mailboxes."""

from __future__ import annotations

import atexit
import os
from contextlib import suppress

from celery._state import get_current_worker_task

from tallymq._runtime import flows
from tallymq.celery import payloads
from tallymq.celery.background import Background
from tallymq.celery.mailboxes import Mailboxes
from tallymq.celery.options import Database, Options, legal_name
from tallymq.celery.payloads import Payload
from tallymq.celery.routing import Routing
from tallymq.celery.topics import Topics
from tallymq.client import Tally
from tallymq.exceptions import ConfigurationError, OutcomeUnknown, Refused, Unavailable, UnknownTopic
from tallymq.receiving import Receiver
from tallymq.types import MessageOptions

TRANSIENT = 1
"""AMQP's delivery mode of a message that may be lost."""


class Broker:
    """Thread-safe. It connects on first use."""

    def __init__(self, url: str, options: Options) -> None:
        self.options = options
        self._client = options.client or Tally(url, client="tallymq-python-celery")
        if options.client or options.transactional:
            _require_same_cluster(url, self.client())
        self.routing = Routing()
        self.topics = Topics(self.client, options.namespace)
        self.reset()

    def reset(self) -> None:
        """Create the parts that have threads: at the start, and in a forked child."""
        self.mailboxes = Mailboxes(self.routing, self._read)
        self.background = Background(lambda topic, body: self._publish_now(topic, body, {}, is_broadcast=True))
        self._flushes_at_exit = False

    def client(self) -> Tally:
        """Return the client."""
        database = self.options.transactional
        return self._client if database is None else database.client()

    def ping(self, timeout_s: float | None) -> None:
        """Raise Unavailable unless a node answers."""
        try:
            with suppress(Refused):
                self.client().admin.list_groups(timeout_s=timeout_s or None)
        except OutcomeUnknown as error:
            raise Unavailable(error.message) from error

    def receive(self, queue: str) -> Receiver:
        """Subscribe to a stored queue. Raises TallyError."""
        options, topic = self.options, self.options.topic_of_queue(queue)
        self.topics.forget(topic)
        self.topics.ensure(topic, is_broadcast=False)
        client, group = self.client(), options.namespace
        receiver = client.receive(topic, group=group, retry=options.retry, lease_s=options.lease_s, hold_s=None)
        if options.transactional is not None:
            client._drive(flows.on_engine(lambda runtime: runtime.keep_inbox(group, topic)))
        return receiver

    def _read(self, exchange: str, tag: str | None) -> Receiver:
        topic = self.options.topic_of_exchange(exchange)
        self.topics.ensure(topic, is_broadcast=True)
        return self.client().receive(topic, broadcast=True, tags=tag)

    def publish(self, payload: Payload, exchange: str, routing_key: str) -> None:
        """Store a message in the queues that it is routed to, or broadcast it. Raises TallyError."""
        payload["properties"]["delivery_info"] = {"exchange": exchange, "routing_key": routing_key}
        is_task, body = payloads.is_task(payload), payloads.encode(payload)
        queues = self.routing.destinations(exchange, routing_key, is_task=is_task)
        topics = [self.options.topic_of_queue(queue) for queue in queues] or [self.options.topic_of_exchange(exchange)]
        if exchange and not queues and not is_task and payload["properties"].get("delivery_mode") == TRANSIENT:
            self._publish_later(topics[0], body)
            return
        options = payloads.message_options(payload, reverse_priorities=self.options.reverse_priorities)
        if not exchange and not queues:
            options["tag"] = legal_name(routing_key)
        database = self._database_for(payload) if is_task or queues else None
        for topic in topics:
            if database is None:
                self._publish_now(topic, body, options, is_broadcast=not queues)
                continue
            ensure = self.topics.ensure_for_outbox if self.client().settings.has_relay else self.topics.ensure
            ensure(topic, is_broadcast=not queues)
            database.publish(topic, body, **options)

    def _database_for(self, payload: Payload) -> Database | None:
        """Return the database whose commit sends a task, or None to send it now."""
        database = self.options.transactional
        if database is None or not database.in_transaction():
            return None
        # `retry()` sends the running task again and then raises, which rolls the transaction back.
        running = get_current_worker_task()
        return None if running is not None and running.request.id == payload["headers"].get("id") else database

    def _publish_now(self, topic: str, body: bytes, options: MessageOptions, *, is_broadcast: bool) -> None:
        try:
            self.client().publish(topic, body, **options)
        except UnknownTopic:
            self.topics.forget(topic)
            self.topics.ensure(topic, is_broadcast=is_broadcast)
            self.client().publish(topic, body, **options)

    def _publish_later(self, topic: str, body: bytes) -> None:
        if not self._flushes_at_exit:
            # Registered after the client's own function, and so called before it.
            self._flushes_at_exit = True
            atexit.register(lambda: self.background.flush())
        self.background.send(topic, body)


def _require_same_cluster(url: str, client: Tally) -> None:
    addresses = client.settings.addresses
    if set(addresses).isdisjoint(Tally(url).settings.addresses):
        raise ConfigurationError(
            f"broker_url is {url}, but the client of broker_transport_options connects to {', '.join(addresses)}.",
            hint='Give both the same URL. With Django, the client\'s is settings.TALLYMQ["URL"].',
        )


_brokers: dict[tuple[str, Options], Broker] = {}


def broker_of(url: str, options: Options) -> Broker:
    """Return this process's broker. Raises ConfigurationError."""
    return _brokers.get((url, options)) or _brokers.setdefault((url, options), Broker(url, options))


def _after_fork() -> None:
    for broker in _brokers.values():
        broker.reset()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_after_fork)
