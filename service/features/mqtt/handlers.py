"""The handlers of the Admin methods for MQTT."""

from msgspec.structs import asdict

from tallymq.proto import admin_pb2 as pb
from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.operations.calls import Calls
from tallymq.service.features.mqtt.admin import LIMIT_DEFAULT, MqttAdmin
from tallymq.service.features.mqtt.operations import OPERATIONS


class Handlers:
    """Has a method for each of these Admin methods."""

    def __init__(self, call: Calls) -> None:
        self._call = call.using(OPERATIONS)

    async def list_mqtt_sessions(
        self, request: pb.ListMqttSessionsRequest, principal: Principal
    ) -> pb.ListMqttSessionsReply:
        found = await self._call(MqttAdmin.list_mqtt_sessions, principal, request.tenant, request.after, request.limit)
        last = found[-1].session_id if len(found) == (request.limit or LIMIT_DEFAULT) else b""
        return pb.ListMqttSessionsReply(sessions=[pb.MqttSession(**asdict(each)) for each in found], next=last)

    async def delete_mqtt_session(
        self, request: pb.DeleteMqttSessionRequest, principal: Principal
    ) -> pb.DeleteMqttSessionReply:
        deleted = await self._call(MqttAdmin.delete_mqtt_session, principal, request.tenant, request.session_id)
        return pb.DeleteMqttSessionReply(deleted=deleted)

    async def list_retained_messages(
        self, request: pb.ListRetainedMessagesRequest, principal: Principal
    ) -> pb.ListRetainedMessagesReply:
        asked = request.topic, request.prefix, request.after, request.limit
        found = await self._call(MqttAdmin.list_retained_messages, principal, *asked)
        last = found[-1].name if len(found) == (request.limit or LIMIT_DEFAULT) else ""
        return pb.ListRetainedMessagesReply(messages=[pb.RetainedMessage(**asdict(each)) for each in found], next=last)

    async def delete_retained_message(
        self, request: pb.DeleteRetainedMessageRequest, principal: Principal
    ) -> pb.DeleteRetainedMessageReply:
        deleted = await self._call(MqttAdmin.delete_retained_message, principal, request.topic, request.name)
        return pb.DeleteRetainedMessageReply(deleted=deleted)
