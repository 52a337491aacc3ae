"""What every front is given."""

from collections.abc import Callable

from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.access.revocation import SharedRechecks
from tallymq.service.core.broker import Broker
from tallymq.service.core.clients.registry import Clients
from tallymq.service.core.consume.subscription import Subscription
from tallymq.service.core.forwarding.broadcast import Broadcasts
from tallymq.service.core.forwarding.broker import ForwardingBroker
from tallymq.service.core.forwarding.route_feed import RouteFeed
from tallymq.service.core.forwarding.subscription import ForwardedSubscription
from tallymq.service.core.identity.authenticator import Authenticator
from tallymq.service.core.identity.standing import Standing
from tallymq.service.core.quotas.connections import Connections
from tallymq.service.core.simple.broker import SimpleBroker

AnyBroker = Broker | ForwardingBroker
AnySubscription = Subscription | ForwardedSubscription


class Core:
    """The three interfaces of the core, each built on the one before. `local` is None on a gateway."""

    def __init__(
        self,
        forwarding: ForwardingBroker,
        authenticator: Authenticator,
        standing: Standing,
        admin_handlers: Callable[[str], type | None],
        local: Broker | None = None,
    ) -> None:
        self.authenticator = authenticator
        """Identifies the caller of each request."""
        self.standing = standing
        """Turns anonymous callers away before a front reads their requests."""
        self.pools = forwarding.pools
        """The bounded resources that tenants share, among them the budget of request bytes."""
        self.clients = Clients(forwarding.node, self.pools.request_bytes)
        """The connections, for operators to list and close."""
        self.admin_handlers = admin_handlers
        """Returns the class that handles a method of the Admin service, if that belongs to a feature."""
        self.broker: AnyBroker = local or forwarding
        """Serves the shards that this node leads, and redirects for the others. On a gateway it forwards."""
        self.forwarding = forwarding
        """Serves all shards."""
        self.broadcasts = Broadcasts(forwarding)
        """Serves broadcast reads of all shards."""
        self.simple = SimpleBroker(forwarding)
        """Serves whole messages, and hides shards and queues."""
        self.connections = Connections(self.broker.connection_quotas, forwarding.metrics)
        self.route_feed = RouteFeed(forwarding.directory, local.node if local else "")
        self.route_access = SharedRechecks[Principal](self.broker.route)
        self.produce_access = SharedRechecks[Principal](self._check_producer)
        self.node = forwarding.node
        self.cluster_name = forwarding.cluster_name
        self.metrics = forwarding.metrics
        self.draining = forwarding.draining
        self.is_removed: Callable[[], bool] = local.is_removed if local else lambda: False

    async def _check_producer(self, principal: Principal) -> None:
        if principal.name:
            await self.broker.check_producer(principal)
