"""Connects the audit log to a node's operations and authorizer."""

from __future__ import annotations

from functools import partial

from tallymq.service.config.settings import ServerSettings
from tallymq.service.core.access import Authorizer
from tallymq.service.core.audit.changes import record_change
from tallymq.service.core.audit.denials import Denials
from tallymq.service.core.audit.outbox import Outbox
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.forwarding.rpc import Rpc
from tallymq.service.observability.metrics import Metrics


class Recorder:
    """Records the changes and denials of one node."""

    def __init__(
        self, cluster: Cluster, authorizer: Authorizer, metrics: Metrics, rpc: Rpc, settings: ServerSettings
    ) -> None:
        outbox = self.outbox = Outbox(cluster, rpc, settings)
        self.denials = Denials(outbox)
        authorizer.on_denial = self.denials.note
        self.record = partial(record_change, cluster, outbox, self.denials)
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
