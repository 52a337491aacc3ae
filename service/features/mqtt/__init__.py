"""MQTT 3.1.1 and 5. See docs/decisions/mqtt.md.

On a node or gateway with `listen_mqtt`, `front` decodes packets, and the `hub` has a `session` for each connection. A
session sends through the `publisher`. Its `subscriptions` fill its `outbox` from the topics' `feeds`, from retained
messages, or from a consumer group if they are `shared`, and it saves `checkpoints`. `names` and `catalog` map MQTT
topics to topics, and `epochs` adapts a session after a recovery.

The leader of shard 0 holds the `store`, which the sessions reach through `calls`, and runs the `keeper`.
"""

from tallymq.service.features.interface import Feature
from tallymq.txn.model import keys

FEATURE = Feature(
    __name__,
    subjects=("mqtt",),
    key_prefix=keys.MQTT,
    front_setting="listen_mqtt",
    connections_setting="mqtt_connections_max",
)
