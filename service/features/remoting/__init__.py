"""RocketMQ's remoting protocol. See docs/decisions/remoting.md.

On a node or gateway with `listen_rocketmq_remoting`, `front` is both name server and broker. Its consumers read
`queues` on their shards' leaders by offset, and divide them by the list of `members` that the leader of shard 0 keeps.
`model` has what those calls exchange.
"""

from tallymq.service.config.settings import Address
from tallymq.service.features.interface import Feature, FeatureSetting

LISTEN = FeatureSetting[Address | None](
    "listen_rocketmq_remoting", "address", "", "", "Where RocketMQ's remoting clients connect, usually on port 9876."
)
LISTEN_VIP = FeatureSetting[Address | None](
    "listen_rocketmq_vip", "address", "", "", "That port less 2, for clients that use RocketMQ's VIP channel."
)
ADVERTISE = FeatureSetting[Address | None](
    "advertise_rocketmq_remoting", "address", "", "", "Where they reach this server through a load balancer or NAT."
)
CONNECTIONS_MAX = FeatureSetting[int](
    "remoting_connections_max", "integer", 10_000, "connections", "Their connections; each is an open file.", 1, 10**6
)
RETRIES_OVERTAKE = FeatureSetting[bool](
    "remoting_retries_overtake", "flag", True, "", "A push consumer's due retries overtake its backlog."
)

FEATURE = Feature(
    __name__,
    subjects=("remoting",),
    settings=(LISTEN, LISTEN_VIP, ADVERTISE, CONNECTIONS_MAX, RETRIES_OVERTAKE),
    front_setting=LISTEN,
    connections_setting=CONNECTIONS_MAX,
)
