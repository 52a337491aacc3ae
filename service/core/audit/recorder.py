"""Connects the audit log to a node's operations and authorizer."""

from collections.abc import Awaitable, Callable

from tallymq.service.config.settings import ServerSettings
from tallymq.service.core import current_change
from tallymq.service.core.access.authorizer import Authorizer
from tallymq.service.core.audit.changes import Change, within_deadline
from tallymq.service.core.audit.denials import Denials
from tallymq.service.core.audit.outbox import Outbox
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.errors import Error, from_exception
from tallymq.service.core.forwarding.rpc import Rpc
from tallymq.service.core.operations.model import Arguments, Audit
from tallymq.service.observability.metrics import Metrics

RESULT_S = 1.0
"""How long a reply waits for its result to be stored."""
BAD_TOKENS = frozenset({Error.TOKEN_UNKNOWN, Error.TOKEN_USED, Error.TOKEN_EXPIRED})
"""Denials that do not come from the authorizer."""


class Recorder:
    """Records the changes and denials of one node."""

    def __init__(
        self, cluster: Cluster, authorizer: Authorizer, metrics: Metrics, rpc: Rpc, settings: ServerSettings
    ) -> None:
        outbox = self.outbox = Outbox(cluster, rpc, settings)
        self.denials = Denials(outbox)
        authorizer.on_denial.subscribe(self.denials.note)
        self._cluster = cluster
        queued, dropped = "Audit records that wait to be stored", "Audit records that did not fit the queue"
        metrics.gauge("tallymq_audit_records_queued", queued, lambda: [({}, outbox.queued)])
        metrics.total("tallymq_audit_records_dropped", dropped, lambda: outbox.dropped)

    def start(self) -> None:
        """Begin to store records."""
        self.outbox.start()

    def stop(self) -> None:
        """Stop storing records."""
        self.denials.flush()
        self.outbox.stop()

    async def record(
        self, name: str, audit: Audit, call: Callable[[Arguments], Awaitable[object]], arguments: Arguments
    ) -> object:
        """Make a call and record it. A call within another change is part of that one."""
        outer = current_change.current.get()
        if isinstance(outer, Change) and not outer.has_ended:
            return await call(arguments)
        change = Change(self._cluster, self.outbox, name, audit, arguments)
        token = current_change.current.set(change)
        result: str = Error.OUTCOME_UNKNOWN
        try:
            reply = await call(arguments)
            result = "OK"
        except Exception as error:
            result = from_exception(error).name
            if result in BAD_TOKENS:
                self.denials.note(change.principal, change.action, ("cluster", ""), result)
            raise
        finally:
            current_change.current.reset(token)
            record = change.end(result)
        if record is not None:
            await self.outbox.wait(record, within_deadline(RESULT_S))
        return reply
