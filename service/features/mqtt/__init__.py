"""MQTT 3.1.1 and 5. See docs/decisions/mqtt.md.

On a node or gateway with `listen_mqtt`, `front` decodes packets, and the `hub` has a `session` for each connection. A
session sends through the `publisher`. Its `subscriptions` fill its `outbox` from the topics' `feeds`, from retained
messages, or from a consumer group if they are `shared`, and it saves `checkpoints`. `names` and `catalog` map MQTT
topics to topics, `refusals` reports the names that cannot be stored, and `epochs` adapts a session after a recovery.

The leader of shard 0 holds the `store`, which the sessions reach through `calls`, and the `reservations` of retained
messages. It runs the `keeper`, deletes the `leftovers` of deleted users, and serves operators through `admin`.
"""

from tallymq.service.config.settings import Address, ServerSettings
from tallymq.service.features.interface import Feature, FeatureSetting
from tallymq.txn.model import keys

LISTEN = FeatureSetting[Address | None](
    "listen_mqtt", "address", "", "", "Where MQTT clients connect. It also enables /mqtt on the HTTP API."
)
CATCH_ALL = FeatureSetting[str](
    "mqtt_catch_all", "text", "mqtt", "", "Topic, if it exists, for first levels that name none; or `none`."
)
CONNECTIONS_MAX = FeatureSetting[int](
    "mqtt_connections_max", "integer", 20_000, "connections", "MQTT connections; each is an open file.", 1, 10**6
)

FEATURE = Feature(
    __name__,
    subjects=("mqtt", "admin.mqtt"),
    admin_methods=("ListMqttSessions", "DeleteMqttSession", "ListRetainedMessages", "DeleteRetainedMessage"),
    key_prefix=keys.MQTT,
    settings=(LISTEN, CATCH_ALL, CONNECTIONS_MAX),
    front_setting=LISTEN,
    connections_setting=CONNECTIONS_MAX,
)


def catch_all_of(settings: ServerSettings) -> str:
    """Return the name of the catch-all topic, or "" if that is turned off."""
    name = CATCH_ALL.of(settings)
    return "" if name == "none" else name
