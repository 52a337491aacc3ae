"""Runs operations on this node. Every call passes the wrappers that are composed here, wherever it comes from.

    front -> Router -> (link -> `serve`) -> `run` -> audit -> authorize -> quota -> handler

The audit comes first, so that it can record a denial under the name of the change that was denied.

Streams and pipelined frames (`Broker.subscribe`, `check_session` and `submit_*`) bypass the dispatcher, and call their
operation's permission directly, once per stream or frame. The quotas on messages and bytes are charged where a frame is
proposed (`core/produce/frames.py`), which both paths share. The servers' own calls, such as storing audit records or
exchanging quota usage, have no client, and are registered on the link (`core/forwarding/rpc.py`) without a row.
"""

from collections.abc import Awaitable, Callable, Sequence
from functools import partial

from tallymq.service.core.access.authorizer import Authorizer, Principal
from tallymq.service.core.audit.recorder import Recorder
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.errors import from_exception
from tallymq.service.core.forwarding.codec import signature_of
from tallymq.service.core.forwarding.rpc import Served, not_served
from tallymq.service.core.identity.verifier import Verifier
from tallymq.service.core.lifecycle import Draining
from tallymq.service.core.operations.calls import Calls
from tallymq.service.core.operations.model import Arguments, Handler, Operation, Permission, Quota, Servers, Table
from tallymq.service.core.operations.table import OPERATIONS
from tallymq.service.core.signals import Signal
from tallymq.service.observability.metrics import Metrics

_Step = Callable[[Arguments], Awaitable[object]]


class Dispatcher:
    """The operations of one node, each with its wrappers."""

    def __init__(
        self,
        cluster: Cluster,
        authorizer: Authorizer,
        verifier: Verifier,
        audit: Recorder,
        metrics: Metrics,
        draining: Draining,
    ) -> None:
        self.call = Calls(cluster.node, self.run)
        self.missing = Signal[[str]]()
        """Announces the subject of an unknown operation, such as `admin.mirrors`. A subscriber may still add it."""
        self._cluster = cluster
        self._authorizer = authorizer
        self._verifier = verifier
        self._audit = audit
        self._metrics = metrics
        self._draining = draining
        self._served: dict[str, tuple[Operation, _Step]] = {}
        self.add(verifier)

    def add[Handlers](self, handlers: Handlers, table: Table = OPERATIONS) -> Handlers:
        """Serve the operations that a table lists under the class of `handlers`, and return that object."""
        for operation in table.by_class[type(handlers)]:
            # The wrappers are added from the inside out, so the last one runs first.
            step: _Step = partial(_handle, operation.handler, handlers)
            if operation.quota is not None:
                step = partial(_within_quota, operation.quota(self._cluster), step)
            if not isinstance(operation.needs, Servers):
                step = partial(self._authorized, operation.needs, operation.long_poll, step)
            if operation.audit is not None:
                step = partial(self._audit.record, operation.short_name, operation.audit, step)
            self._served[operation.name] = operation, step
        return handlers

    async def run(self, operation: Operation, positional: Sequence[object], named: Arguments) -> object:
        """Run a call of this process. Raises Refused."""
        _, step = self._served.get(operation.name) or self._load(operation.name)
        return await step(operation.bind(positional, named))

    def serve(self, name: str, *, is_certified: bool = True) -> Served:
        """Return the codec and the function for calls that arrive on a link. They are never forwarded again."""
        operation, step = self._served.get(name) or self._load(name)
        if operation.needs is Servers.CERTIFIED and not is_certified:
            not_served(name)
        return signature_of(operation.handler), partial(self._forwarded, operation.short_name, step)

    def _load(self, name: str) -> tuple[Operation, _Step]:
        """Give a feature the chance to load and add an unknown operation. Raises Refused if none does."""
        subject, _, _ = name.rpartition(".")
        self.missing(subject)
        if name not in self._served:
            not_served(name)
        return self._served[name]

    async def _forwarded(self, short_name: str, step: _Step, _peer: str, /, **arguments: object) -> object:
        outcome = "OK"
        try:
            with self._draining.call():
                if isinstance(principal := arguments.get("principal"), Principal) and principal.credential:
                    await self._verifier.wait_for_key(principal)
                return await step(arguments)
        except Exception as error:
            outcome = from_exception(error).name
            raise
        finally:
            self._metrics.count_call(f"Forwarded.{short_name}", outcome)

    async def _authorized(self, needs: Permission, long_poll: bool, step: _Step, arguments: Arguments) -> object:
        if not (long_poll and arguments["wait_ms"]):
            needs(self._authorizer, **arguments)
            return await step(arguments)
        # The caller may lose its permission while the call waits, so the check must be repeatable.
        authorize = partial(needs, self._authorizer, **arguments)
        async with self._authorizer.open_calls.poll(authorize, expires=bool(arguments["principal"].expires_ms)):
            return await step(arguments)


async def _within_quota(quota: Quota, step: _Step, arguments: Arguments) -> object:
    async with quota(**arguments):
        return await step(arguments)


def _handle(handler: Handler, handlers: object, arguments: Arguments) -> Awaitable[object]:
    return handler(handlers, **arguments)
