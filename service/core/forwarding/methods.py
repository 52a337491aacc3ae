"""The methods of a node's `Broker` that other nodes and gateways may call.

The caller passes on the principal that its front authenticated, and the callee authorizes it as if the client had
connected there. The callee never forwards again, so a call takes at most one hop.
"""

from __future__ import annotations

import inspect
from collections.abc import Awaitable, Callable, Iterator
from dataclasses import dataclass
from functools import cached_property, partial
from operator import attrgetter
from typing import Any

from tallymq.service.core.access import Principal
from tallymq.service.core.admin.administration import SUBJECTS
from tallymq.service.core.broker import Broker
from tallymq.service.core.errors import from_exception
from tallymq.service.core.forwarding.codec import Signature
from tallymq.service.core.forwarding.rpc import Rpc
from tallymq.service.features.mqtt.store import MqttStore
from tallymq.service.features.webhooks.assignment import Assigner

Function = Callable[..., Awaitable[Any]]


@dataclass(frozen=True)
class Method:
    """A method that can be forwarded. `name` is its path from the broker, and its name on the wire."""

    name: str
    function: Function
    is_idempotent: bool
    """Whether it may be repeated when its outcome is unknown."""

    @cached_property
    def signature(self) -> Signature:
        """The codec of its arguments and result."""
        return Signature(self.function)

    def of(self, broker: Broker) -> Function:
        """Return the method bound to a broker."""
        bound: Function = attrgetter(self.name)(broker)
        return bound


_IDEMPOTENT: tuple[Function, ...] = (
    Broker.route,
    Broker.connection_quotas,
    # A forwarded frame always has an identity, so its shard stores it once.
    Broker.publish,
    Broker.prepare,
    Broker.decide,
    Broker.decide_batches,
    Broker.read_halves,
    Broker.join_group,
    Broker.watch,
    Broker.check_consumer,
    Broker.check_producer,
    Broker.group_usage,
    Broker.claim_filter,
    Broker.hold_filter,
    Broker.start_offsets,
    Broker.read_queues,
    Broker.acknowledge,
    Broker.negative_acknowledge,
    Broker.extend,
    Broker.renew,
    Broker.release,
    Broker.settle_dead_letter,
)


def _methods() -> Iterator[Method]:
    for function in _IDEMPOTENT:
        yield Method(function.__name__, function, is_idempotent=True)
    yield Method("fetch", Broker.fetch, is_idempotent=False)
    yield Method("lease_dead_letters", Broker.lease_dead_letters, is_idempotent=False)
    # It changes nothing, but an idempotent call would be sent again in the middle of its wait.
    yield Method("wait_for_offsets", Broker.wait_for_offsets, is_idempotent=False)
    for name, function in inspect.getmembers(MqttStore, inspect.iscoroutinefunction):
        if not name.startswith("_"):
            yield Method(f"mqtt.{name}", function, is_idempotent=True)
    for subject, kind in SUBJECTS.items():
        for name, function in inspect.getmembers(kind, inspect.iscoroutinefunction):
            if not name.startswith("_"):
                yield Method(
                    f"admin.{subject}.{name}",
                    function,
                    is_idempotent=name.startswith(("get_", "list_", "find_", "cancel_message")),
                )


METHODS = {method.function: method for method in _methods()}
WEBHOOK_HEARTBEAT = Method("admin.webhooks.assigner.heartbeat", Assigner.heartbeat, is_idempotent=True)
"""It returns secrets, so a gateway needs a certificate to call it."""


def serve(rpc: Rpc, broker: Broker) -> None:
    """Let the peers of `rpc` call a node's broker."""
    for method in (*METHODS.values(), WEBHOOK_HEARTBEAT):
        rpc.register(method.name, method.signature, partial(call_local, broker, method))


async def call_local(broker: Broker, method: Method, _peer: str, /, **arguments: object) -> object:
    """Run a call that a peer or a gateway has forwarded to this node."""
    outcome = "OK"
    try:
        with broker.draining.call():
            if isinstance(principal := arguments.get("principal"), Principal) and principal.credential:
                await broker.verifier.wait_for_key(principal)
            return await method.of(broker)(**arguments)
    except Exception as error:
        outcome = from_exception(error).name
        raise
    finally:
        broker.metrics.count_call(f"Forwarded.{method.function.__name__}", outcome)
