"""Builds what identifies, authorizes and audits the callers of a node."""

from functools import partial

from tallymq.service.auth.authority import signs_clients
from tallymq.service.auth.reloading import Reloader
from tallymq.service.config.settings import ServerSettings
from tallymq.service.controllers.access import PolicyKeeper
from tallymq.service.core.access.authorizer import build_authorizer
from tallymq.service.core.audit.recorder import Recorder
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.forwarding.rpc import Rpc
from tallymq.service.core.identity.secrets import open_secrets
from tallymq.service.core.identity.standing import LocalStanding
from tallymq.service.core.identity.verifier import Verifier, open_tokens
from tallymq.service.core.shares.pools import Pools
from tallymq.service.observability.metrics import Metrics


class Access:
    """The security of one node."""

    def __init__(
        self, cluster: Cluster, settings: ServerSettings, metrics: Metrics, rpc: Rpc, reloader: Reloader
    ) -> None:
        self._cluster = cluster
        self._signs_clients = False
        """If the nodes' CA also signs for clients, a node's certificate is a client certificate too."""
        if settings.peer_certificate is not None:
            self._signs_clients = signs_clients(settings)
            for files in (reloader.server, reloader.peer):
                files.add(partial(signs_clients, settings), self._use_authority)
        self.secrets = open_secrets(settings)
        self.authorizer = build_authorizer(settings, self._is_revoked)
        self.standing = LocalStanding(self.authorizer)
        self.pools = Pools(self.standing.is_administrator, settings.request_bytes_max)
        self.verifier = Verifier(cluster, self.authorizer, open_tokens(settings), self.secrets)
        self.audit = Recorder(cluster, self.authorizer, metrics, rpc, settings)
        self.policy_keeper = PolicyKeeper(cluster, self.authorizer, rpc)

    def _use_authority(self, is_shared: bool) -> None:
        self._signs_clients = is_shared

    def _is_revoked(self, name: str, issued_ms: int) -> bool:
        return self._signs_clients and self._cluster.revocations.covers(name, issued_ms)
