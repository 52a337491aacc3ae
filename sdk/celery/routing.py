"""Exchanges and bindings. The service has none, so each process keeps those that it declares or has in `task_queues`.

A task goes to the topics of the queues that it is routed to. A message for a fanout exchange, or for a temporary queue
of another process, is a broadcast: it goes to the exchange's topic, and each receiver applies its own bindings.
"""

from __future__ import annotations

import re
from dataclasses import dataclass, field

from celery._state import _get_active_apps
from kombu.transport.virtual.exchange import TopicExchange

from tallymq._kombu import SCHEME
from tallymq.exceptions import ConfigurationError

_RESULT_QUEUE = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")
"""The name of a queue of the `rpc://` backend, which the worker publishes to without declaring it."""


@dataclass(slots=True)
class Declared:
    """A queue. `bindings` are pairs of an exchange and a key."""

    is_temporary: bool
    expires_s: float | None = None
    bindings: frozenset[tuple[str, str]] = field(default_factory=frozenset)


class Routing:
    """Thread-safe: a queue's bindings are replaced, never changed."""

    def __init__(self) -> None:
        self.exchange_types: dict[str, str] = {}
        self.queues: dict[str, Declared] = {}
        self._configured: set[str] = set()
        """The exchanges that were looked up in `task_queues`."""

    def bind(self, queue: str, exchange: str, key: str) -> None:
        """Add a binding."""
        self.queues.setdefault(queue, Declared(is_temporary=False)).bindings |= {(exchange, key)}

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

    def is_mailbox(self, queue: str, *, no_ack: bool) -> bool:
        """Return whether a consumer of this queue reads broadcasts. A temporary queue of tasks is stored."""
        is_fanout = any(self.exchange_types.get(exchange) == "fanout" for exchange, _key in self.bindings_of(queue))
        return is_fanout or (no_ack and self.is_temporary(queue))

    def destinations(self, exchange: str, routing_key: str, *, is_task: bool) -> list[str]:
        """Return the queues that store a message: none for a broadcast. Raises ConfigurationError for a stray task."""
        if not exchange:
            return [routing_key] if is_task or not self.is_temporary(routing_key) else []
        if is_task and exchange not in self._configured:
            self._add_configured(exchange)
        if self.exchange_types.get(exchange) == "fanout":
            return []
        bound = [queue for queue in list(self.queues) if self.accepts(queue, exchange, routing_key)]
        if is_task and not bound:
            raise ConfigurationError(
                f"No queue is bound to exchange {exchange!r} with key {routing_key!r}, so the task was not sent.",
                hint="List the queue and its binding in task_queues, also in the program that sends the task.",
            )
        return [queue for queue in bound if is_task or not self.is_temporary(queue)]

    def _add_configured(self, exchange: str) -> None:
        """Add an exchange's bindings from `task_queues`. kombu does not say which app a connection belongs to."""
        for app in list(_get_active_apps()):
            if not app.configured or SCHEME not in str(app.conf.broker_write_url):
                continue
            for queue in list(app.amqp.queues.values()):
                for binding in (queue, *queue.bindings):
                    if binding.exchange is not None and binding.exchange.name == exchange:
                        self.exchange_types[exchange] = binding.exchange.type
                        self.queues.setdefault(queue.name, Declared(queue.auto_delete))
                        self.bind(queue.name, exchange, binding.routing_key)
        self._configured.add(exchange)
