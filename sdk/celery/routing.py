"""Exchanges and bindings. The broker has none, so each process keeps those that it declares or has in `task_queues`.

A message is stored in the topic of each lasting queue that it is routed to. A message for a temporary queue is a
broadcast: it goes to the exchange's topic, and each receiver applies its own bindings. Only a task is stored for a
temporary queue too, unless the exchange is a fanout. A consumer reads from every place that a sender may choose.
"""

import re
from dataclasses import dataclass, field
from typing import NamedTuple

from celery._state import _get_active_apps
from kombu.transport.virtual.exchange import TopicExchange

from tallymq._base.kombu import SCHEME
from tallymq.exceptions import ConfigurationError

_RESULT_QUEUE = re.compile(r"(amq\.tmp-)?[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")
"""The name of a queue of the `rpc://` backend, or of an unnamed temporary one. Senders do not declare it."""


@dataclass(slots=True)
class Declared:
    """A queue. `bindings` are pairs of an exchange and a key."""

    is_temporary: bool
    expires_s: float | None = None
    bindings: frozenset[tuple[str, str]] = field(default_factory=frozenset)

    @classmethod
    def of(cls, queue: str, *, is_durable: bool, ends_with_consumer: bool, expires_s: float | None) -> Declared:
        """Read a declaration. Celery's queues for one process are temporary, also if a setting makes them durable."""
        has_unique_name = _RESULT_QUEUE.search(queue) is not None
        is_of_process = queue.endswith(".pidbox") or (has_unique_name and queue.startswith(("bcast.", "celeryev.")))
        is_short_lived = bool(expires_s) and (has_unique_name or not is_durable)
        return cls(ends_with_consumer or is_of_process or is_short_lived, expires_s)


class Route(NamedTuple):
    """Where a message goes."""

    stored_in: list[str]
    is_broadcast: bool


class Routing:
    """Thread-safe: a queue's bindings are replaced, never changed."""

    def __init__(self) -> None:
        self.exchange_types: dict[str, str] = {}
        self.queues: dict[str, Declared] = {}
        self._bound: dict[str, set[str]] = {}
        """The queues that were ever bound to each exchange, until they are forgotten."""
        self._configured: set[str] = set()
        """The exchanges that were looked up in `task_queues`."""

    def bind(self, queue: str, exchange: str, key: str) -> None:
        """Add a binding."""
        self.queues.setdefault(queue, Declared(is_temporary=False)).bindings |= {(exchange, key)}
        self._bound.setdefault(exchange, set()).add(queue)

    def forget(self, queue: str) -> None:
        """Remove a queue with its bindings."""
        for exchange, _key in self.bindings_of(queue):
            self._bound[exchange].discard(queue)
        self.queues.pop(queue, None)

    def unbind(self, queue: str, exchange: str, key: str) -> None:
        """Remove a binding."""
        if queue in self.queues:
            self.queues[queue].bindings -= {(exchange, key)}

    def bindings_of(self, queue: str) -> frozenset[tuple[str, str]]:
        """Return a queue's bindings."""
        declared = self.queues.get(queue)
        return frozenset() if declared is None else declared.bindings

    def accepts(self, queue: str, exchange: str, routing_key: str) -> bool:
        """Return whether a message with this address is for the queue."""
        if not exchange:
            return queue == routing_key
        keys = [key for bound, key in self.bindings_of(queue) if bound == exchange]
        match self.exchange_types.get(exchange):
            case "fanout":
                return bool(keys)
            case "topic":
                return any(re.match(TopicExchange(None).key_to_pattern(key), routing_key) for key in keys)
        return routing_key in keys

    def is_temporary(self, queue: str) -> bool:
        """Return whether a queue lasts only as long as the process that consumes it."""
        declared = self.queues.get(queue)
        return _RESULT_QUEUE.fullmatch(queue) is not None if declared is None else declared.is_temporary

    def reads_broadcasts(self, queue: str) -> bool:
        """Return whether a queue's consumer reads broadcasts. For a lasting queue, their sender did not know it."""
        declared = self.queues.get(queue)
        return self.is_temporary(queue) or any(self._fanouts(queue)) or bool(declared and declared.expires_s)

    def reads_topic(self, queue: str, *, no_ack: bool) -> bool:
        """Return whether a queue's consumer reads its topic."""
        if not self.is_temporary(queue):
            return True
        if fanouts := self._fanouts(queue):
            return not no_ack and not all(fanouts)
        # A sender that knows only the name, as from `reply_to`, takes the queue for a lasting one.
        return not no_ack or _RESULT_QUEUE.fullmatch(queue) is None

    def _fanouts(self, queue: str) -> list[bool]:
        return [self.exchange_types.get(exchange) == "fanout" for exchange, _key in self.bindings_of(queue)]

    def route(self, exchange: str, routing_key: str, *, is_task: bool) -> Route:
        """Return where a message goes. Raises ConfigurationError for a task that no queue would get."""
        if exchange and exchange not in self._configured:
            self._add_configured(exchange)
        queues = sorted(self._bound.get(exchange, ())) if exchange else [routing_key]
        bound = [queue for queue in queues if self.accepts(queue, exchange, routing_key)]
        lasting = [queue for queue in bound if not self.is_temporary(queue)]
        if self.exchange_types.get(exchange) == "fanout":
            return Route(lasting, is_broadcast=True)
        if not is_task:
            return Route(lasting, is_broadcast=not lasting or lasting != bound)
        if not bound:
            raise ConfigurationError(
                f"No queue is bound to exchange {exchange!r} with key {routing_key!r}, so the task was not sent.",
                hint="List the queue and its binding in task_queues, also in the program that sends the task.",
            )
        return Route(bound, is_broadcast=False)

    def _add_configured(self, exchange: str) -> None:
        """Add an exchange's bindings from `task_queues`. kombu does not say which app a connection belongs to."""
        for app in list(_get_active_apps()):
            if not app.configured or SCHEME not in str(app.conf.broker_write_url):
                continue
            for queue in list(app.amqp.queues.values()):
                ends = queue.auto_delete or queue.exclusive
                declared = Declared.of(
                    queue.name, is_durable=queue.durable, ends_with_consumer=ends, expires_s=queue.expires
                )
                for binding in (queue, *queue.bindings):
                    if binding.exchange is not None and binding.exchange.name == exchange:
                        self.exchange_types[exchange] = binding.exchange.type
                        self.queues.setdefault(queue.name, declared)
                        self.bind(queue.name, exchange, binding.routing_key)
        self._configured.add(exchange)
