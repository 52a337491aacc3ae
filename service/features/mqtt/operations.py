"""The operations that the servers of MQTT clients, and operators, call on the metadata shard's leader."""

from tallymq.service.core.access.authorizer import Action
from tallymq.service.core.operations.model import FILTERS, METADATA, RECHECKS, Audit, Operation, Servers, Table
from tallymq.service.core.operations.permissions import identified, may
from tallymq.service.features.mqtt.admin import MqttAdmin, may_manage_sessions
from tallymq.service.features.mqtt.store import MqttStore, may_open_session, may_share

# fmt: off
OPERATIONS = Table({
    MqttStore: (
        Operation("mqtt.find_topics", MqttStore.find_topics, METADATA, identified, also=RECHECKS | FILTERS, retry=True),
        Operation("mqtt.find_grants", MqttStore.find_grants, METADATA, identified, retry=True),
        Operation("mqtt.find_handovers", MqttStore.find_handovers, METADATA, identified, retry=True),
        Operation("mqtt.open_session", MqttStore.open_session, METADATA, may_open_session, retry=True),
        Operation("mqtt.keep_group", MqttStore.keep_group, METADATA, may_share, retry=True),
        Operation("mqtt.check_space", MqttStore.check_space, METADATA, identified, retry=True),
        Operation("mqtt.reserve_retained", MqttStore.reserve_retained, METADATA, may(Action.PUBLISH, "topic", "topic"),
                  retry=True),
        Operation("mqtt.confirm_retained", MqttStore.confirm_retained, METADATA,
                  may(Action.PUBLISH, "topic", "command.topic"), retry=True),
        Operation("mqtt.cancel_retained", MqttStore.cancel_retained, METADATA, may(Action.PUBLISH, "topic", "topic"),
                  retry=True),
        Operation("mqtt.read_retained", MqttStore.read_retained, METADATA, may(Action.CONSUME, "topic", "topic"),
                  retry=True),
        # These name a server by its random number, which only that server and the nodes know. So it can still close
        # the session of a user who has been deleted.
        Operation("mqtt.save_session", MqttStore.save_session, METADATA, Servers.ALL, retry=True),
        Operation("mqtt.close_session", MqttStore.close_session, METADATA, Servers.ALL, retry=True),
        Operation("mqtt.poll", MqttStore.poll, METADATA, Servers.ALL, retry=True),
        # A server reports this in its own name, since the client may have no permission at all.
        Operation("mqtt.note_refusal", MqttStore.note_refusal, METADATA, Servers.ALL, retry=True),
    ),
    MqttAdmin: (
        Operation("admin.mqtt.list_mqtt_sessions", MqttAdmin.list_mqtt_sessions, METADATA, may_manage_sessions,
                  retry=True),
        Operation("admin.mqtt.delete_mqtt_session", MqttAdmin.delete_mqtt_session, METADATA, may_manage_sessions,
                  audit=Audit(formats={"session_id": bytes.hex})),
        Operation("admin.mqtt.list_retained_messages", MqttAdmin.list_retained_messages, METADATA,
                  may(Action.BROWSE, "topic", "topic"), retry=True),
        Operation("admin.mqtt.delete_retained_message", MqttAdmin.delete_retained_message, METADATA,
                  may(Action.ADMINISTER, "topic", "topic"), audit=Audit("topic", "topic")),
    ),
})
# fmt: on
