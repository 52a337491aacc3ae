"""Collects the access keys and client certificates that are in use although they expire within 14 days.

A node asks itself and its gateways. The metadata leader also asks the other nodes, because it answers for the users.
The metrics, the node's report and the lists of users read `found`.
"""

import structlog

from tallymq.service.core.access.authorizer import Authorizer
from tallymq.service.core.admin.cluster.connections import ConnectionAdmin
from tallymq.service.core.alarm import Alarm
from tallymq.service.core.clients.expiry import CERTIFICATE, ExpiringCredential, ExpiringUses
from tallymq.service.core.cluster import Cluster
from tallymq.service.observability.metrics import Metrics, Samples

INTERVAL_MS = 15_000
SHOWN_MAX = 100

log = structlog.get_logger("tallymq.service.controllers.expiring_credentials")


class ExpiringCredentials:
    """The scan of one node."""

    def __init__(
        self, cluster: Cluster, authorizer: Authorizer, connections: ConnectionAdmin, metrics: Metrics
    ) -> None:
        self._cluster = cluster
        self._authorizer = authorizer
        self._connections = connections
        self._uses = ExpiringUses()
        """It outlasts the scan, so that a warning survives the restart of the server that saw the use."""
        self._soonest: list[ExpiringCredential] = []
        self.alarm = Alarm(cluster.now_ms, self.scan, log)
        text = "When a key or client certificate in use expires, from 14 days before"
        metrics.gauge("tallymq_credential_expiry_timestamp_seconds", text, self._samples)

    async def scan(self) -> None:
        """Scan once."""
        lists_users = self._cluster.metadata.is_leader and bool(self._authorizer.policy.users)
        self._uses.note(await self._connections.expiring(asks_nodes=lists_users))
        self._soonest = self._existing(self._uses.recent())[:SHOWN_MAX]
        self.alarm.set_due(self._cluster.now_ms() + INTERVAL_MS)

    def found(self) -> list[ExpiringCredential]:
        """Return those that expire soonest. Deleting a key ends its warning at once."""
        return self._existing(self._soonest)

    def _existing(self, uses: list[ExpiringCredential]) -> list[ExpiringCredential]:
        return [
            use for use in uses if use.credential == CERTIFICATE or self._authorizer.policy.find_key(use.credential)
        ]

    def _samples(self) -> Samples:
        # The page needs no credential, so it has no key's ID.
        soonest: dict[tuple[str, str], int] = {}
        for use in self.found():
            kind = CERTIFICATE if use.credential == CERTIFICATE else "key"
            soonest.setdefault((use.user, kind), use.expires_time_ms)
        return [({"user": user, "kind": kind}, time_ms / 1_000) for (user, kind), time_ms in soonest.items()]
