"""What all kombu connections of a process share for one URL and set of options: the client, bindings and mailboxes."""

import atexit
import time
from contextlib import nullcontext, suppress

from celery import signals
from kombu.exceptions import OperationalError

from tallymq._base.forks import notice_fork, watch_fork
from tallymq._base.settings import TIMEOUT_S_MAX
from tallymq._inbox.causes import receiver
from tallymq._runtime import flows
from tallymq.celery import origin, payloads
from tallymq.celery.background import Background
from tallymq.celery.endpoint import Endpoint
from tallymq.celery.mailboxes import Mailboxes
from tallymq.celery.notices import warn_once
from tallymq.celery.options import Options, Transactional, legal_name
from tallymq.celery.payloads import EXPIRES, STORED_IN, Payload
from tallymq.celery.routing import Route, Routing
from tallymq.celery.topics import Topics
from tallymq.client import Tally
from tallymq.exceptions import OutcomeUnknown, Refused, Unavailable, UnknownTopic
from tallymq.proto.headers import INBOX_TASK_HEADER
from tallymq.receiving import Receiver
from tallymq.types import MessageOptions

TRANSIENT = 1
"""AMQP's delivery mode of a message that may be lost."""
EVENT_TIMEOUT_S = 5.0
SHUTDOWN_TIMEOUT_S = 5.0
"""Long enough for an election. Both bound how long an outage delays the end of a worker."""


class Broker:
    """Thread-safe. It connects on first use."""

    def __init__(self, endpoint: Endpoint, options: Options) -> None:
        self.options = options
        given = options.client if options.transactional is None else options.transactional.client()
        if given is not None:
            endpoint.require_match(given)
        self._client = given or Tally(
            endpoint.url,
            client="tallymq-python-celery",
            tls=endpoint.tls,
            credential=endpoint.credential,
            shutdown_timeout_s=SHUTDOWN_TIMEOUT_S,
        )
        self.routing = Routing()
        self.topics = Topics(self.client, options.namespace)
        self._create_threaded_parts()
        watch_fork(self)

    def forked(self) -> None:
        """In a forked child, replace the parts whose threads are gone."""
        self._create_threaded_parts()

    def _create_threaded_parts(self) -> None:
        self.mailboxes = Mailboxes(self.routing, self._read)
        self.background = Background(
            lambda topic, body: self._publish_now(topic, body, {}, EVENT_TIMEOUT_S, is_broadcast=True)
        )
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

    def receive(self, queue: str, *, limit: int | None = None, idle_timeout_s: float | None = None) -> Receiver:
        """Subscribe to a stored queue. Raises TallyError."""
        options, topic = self.options, self.options.topic_of_queue(queue)
        if limit is None:
            self.topics.forget(topic)
            self.topics.ensure(topic, is_broadcast=False)
        client, group = self.client(), options.namespace
        if options.transactional is not None:
            client._drive(flows.on_engine(lambda runtime: runtime.note_inbox(group, topic)))
        receiver = client.receive(
            topic,
            group=group,
            retry=options.retry,
            lease_s=options.lease_s,
            hold_s=None,
            limit=limit,
            idle_timeout_s=idle_timeout_s,
        )
        if (puller := receiver._puller) is not None:
            # The application's client has a longer timeout, which is meant for its handlers.
            puller.flush_s = min(puller.flush_s, SHUTDOWN_TIMEOUT_S)
        if options.transactional is not None:
            client._drive(flows.on_engine(lambda runtime: runtime.keep_inbox(group, topic)))
        return receiver

    def _read(self, exchange: str, tag: str | None) -> Receiver:
        topic = self.options.topic_of_exchange(exchange)
        self.topics.ensure(topic, is_broadcast=True)
        return self.client().receive(topic, broadcast=True, tags=tag)

    def publish(
        self,
        payload: Payload,
        exchange: str,
        routing_key: str,
        timeout_s: float | None,
        connect_timeout_s: float | None,
        *,
        is_immediate: bool,
    ) -> None:
        """Store a message in the queues that it is routed to, or broadcast it. Raises TallyError, OperationalError."""
        properties, task = payload["properties"], origin.task_of(payload["headers"])
        properties["delivery_info"] = {"exchange": exchange, "routing_key": routing_key}
        if task is None and properties.get("expiration"):
            properties[EXPIRES] = time.time() + float(properties["expiration"]) / 1000
        route = self.routing.route(exchange, routing_key, is_task=task is not None)
        if exchange and not route.stored_in and task is None:
            if properties.get("delivery_mode") == TRANSIENT:
                self._publish_later(self.options.topic_of_exchange(exchange), payloads.encode(payload))
                return
            if self.routing.exchange_types.get(exchange) != "fanout":
                warn_once(
                    f"A message for the exchange {exchange!r} matches no lasting queue that this process has declared,"
                    " so only temporary queues get it. Pass the queue as declare=, or send with delivery_mode=1"
                )
        options = payloads.message_options(payload, task, reverse_priorities=self.options.reverse_priorities)
        if not exchange and route.is_broadcast:
            options["tag"] = legal_name(routing_key)
        is_from_program = bool(route.stored_in) if task is None else not origin.is_from_celery(task)
        timeout_s = timeout_s or self.options.timeout_s
        if not timeout_s and task is not None and is_from_program and not origin.is_retried():
            timeout_s = connect_timeout_s
        timeout_s = min(timeout_s, TIMEOUT_S_MAX) if timeout_s else None
        database = self.options.transactional if is_from_program and not is_immediate else None
        self._send(payload, route, options, timeout_s, database if database and database.in_transaction() else None)

    def _send(
        self,
        payload: Payload,
        route: Route,
        options: MessageOptions,
        timeout_s: float | None,
        database: Transactional | None,
    ) -> None:
        """Publish to each topic of a route: with the database's commit, or else now."""
        properties = payload["properties"]
        topics = [(self.options.topic_of_queue(queue), False) for queue in route.stored_in]
        properties.pop(STORED_IN, None)
        if route.is_broadcast:
            topics.append((self.options.topic_of_exchange(properties["delivery_info"]["exchange"]), True))
            if route.stored_in:
                properties[STORED_IN] = route.stored_in
        body = payloads.encode(payload)
        marked = payload["headers"].get(INBOX_TASK_HEADER)
        # A task may pass its headers on to another.
        is_inbox_task = marked is not None and payload["headers"].get("task", marked) == marked
        # A program's own `Transactional` need not record failures.
        with getattr(database, "_publishing", nullcontext)():
            for sent, (topic, is_broadcast) in enumerate(topics):
                try:
                    if database is None:
                        self._publish_now(topic, body, options, timeout_s, is_broadcast=is_broadcast)
                        continue
                    if self.client().settings.has_shipper:
                        self.topics.ensure_for_outbox(topic, is_broadcast=is_broadcast)
                    else:
                        self.topics.ensure(topic, is_broadcast=is_broadcast, timeout_s=timeout_s)
                    with receiver(has_inbox=is_inbox_task and not is_broadcast):
                        database.publish(topic, body, timeout_s=timeout_s, **options)
                except Unavailable as error:
                    # kombu would retry after Unavailable. That would repeat the earlier topics, or report success for a
                    # transaction that can no longer commit.
                    if sent or database is not None:
                        text = f"The message reached {sent} queues, but not {topic}: {error}"
                        raise OperationalError(text) from error
                    raise

    def _publish_now(
        self, topic: str, body: bytes, options: MessageOptions, timeout_s: float | None, *, is_broadcast: bool
    ) -> None:
        try:
            self.client().publish(topic, body, immediate=True, timeout_s=timeout_s, **options)
        except UnknownTopic:
            self.topics.forget(topic)
            self.topics.ensure(topic, is_broadcast=is_broadcast, timeout_s=timeout_s)
            self.client().publish(topic, body, immediate=True, timeout_s=timeout_s, **options)

    def _publish_later(self, topic: str, body: bytes) -> None:
        notice_fork()
        if not self._flushes_at_exit:
            # Registered after the client's own function, and so called before it.
            self._flushes_at_exit = True
            atexit.register(lambda: self.background.finish())
        self.background.send(topic, body)


_brokers: dict[tuple[Endpoint, Options], Broker] = {}


def broker_of(endpoint: Endpoint, options: Options) -> Broker:
    """Return this process's broker. Raises ConfigurationError."""
    notice_fork()
    return _brokers.get((endpoint, options)) or _brokers.setdefault((endpoint, options), Broker(endpoint, options))


def _before_child_exits(**_arguments: object) -> None:
    """Send the last events of a pool process, which ends without running the functions of `atexit`."""
    for broker in list(_brokers.values()):
        broker.background.flush(EVENT_TIMEOUT_S)


signals.worker_process_shutdown.connect(_before_child_exits)
