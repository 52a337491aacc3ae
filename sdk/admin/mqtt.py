"""The methods of `tally.admin` for what MQTT clients have stored, and what they return."""

from datetime import datetime

from tallymq.admin._calls import Caller, built, check_count, operation
from tallymq.admin._reading import read_all, result
from tallymq.admin.messages import PAGE_MAX, Page, place_of
from tallymq.exceptions import ConfigurationError
from tallymq.proto import admin_pb2 as pb


@result
class MqttSession:
    """An MQTT session.

    Attributes:
        session_id: What `delete_mqtt_session()` takes.
        tenant: The tenant of its user, or "".
        user: Its user. Empty if that is anonymous, or if it has not connected since the upgrade to this version.
        client_id: Its client ID. Empty if it has not connected since that upgrade.
        connected: Whether a connection holds it.
        expiry_time: When it ends; None while it is connected.
        counted_bytes: What it counts as in a storage quota.

    Example:
        for session in tally.admin.list_mqtt_sessions():
            print(session.client_id, session.connected)
    """

    session_id: str
    tenant: str
    user: str
    client_id: str
    connected: bool
    expiry_time: datetime | None
    counted_bytes: int


@result
class RetainedMessage:
    """A retained MQTT message, without its content.

    Attributes:
        name: Its MQTT topic name.
        counted_bytes: What it counts as in a storage quota.
        time: When it was stored.
        expiry_time: When it expires; None for never.

    Example:
        for retained in tally.admin.list_retained_messages("home"):
            print(retained.name, retained.time)
    """

    name: str
    counted_bytes: int
    time: datetime
    expiry_time: datetime | None


class MqttOperations(Caller):
    """The part of `Operations` that handles MQTT sessions and retained messages."""

    @operation
    async def list_mqtt_sessions(
        self, *, tenant: str = "", limit: int = 100, after: str | None = None, timeout_s: float | None = None
    ) -> Page[MqttSession]:
        """List MQTT sessions, connected or not.

        Args:
            tenant: Only those of this tenant. By default, those of the caller's tenant, or all if it has none.
            limit: The page size, 1 to 1,000.
            after: The `next` of the previous page.
            timeout_s: Overrides the client's timeout.

        Returns:
            A page of sessions, sorted by id.

        Example:
            offline = [each for each in tally.admin.list_mqtt_sessions(tenant="acme") if not each.connected]
        """
        check_count("limit", limit, 1, PAGE_MAX)
        request = built(pb.ListMqttSessionsRequest, tenant=tenant, after=place_of(after), limit=limit)
        reply = await self._call(request, pb.ListMqttSessionsReply, timeout_s)
        return Page(read_all(MqttSession, reply.sessions), reply.next)

    @operation
    async def delete_mqtt_session(self, session_id: str, *, tenant: str = "", timeout_s: float | None = None) -> bool:
        """Delete an MQTT session with its wills, and close its connection. The client may connect again.

        Args:
            session_id: As `list_mqtt_sessions()` returns it.
            tenant: As for that call.
            timeout_s: Overrides the client's timeout.

        Returns:
            Whether it existed.

        Example:
            tally.admin.delete_mqtt_session(session.session_id)
        """
        try:
            packed = bytes.fromhex(session_id)
        except TypeError, ValueError:
            raise ConfigurationError(f"session_id is 64 hexadecimal digits, not {session_id!r}.") from None
        request = built(pb.DeleteMqttSessionRequest, session_id=packed, tenant=tenant)
        reply = await self._call(request, pb.DeleteMqttSessionReply, timeout_s)
        return reply.deleted

    @operation
    async def list_retained_messages(
        self,
        topic: str,
        *,
        prefix: str = "",
        limit: int = 100,
        after: str | None = None,
        timeout_s: float | None = None,
    ) -> Page[RetainedMessage]:
        """List the retained MQTT messages of a topic.

        Args:
            topic: The topic.
            prefix: Only the MQTT topic names that begin so.
            limit: The page size, 1 to 1,000.
            after: The `next` of the previous page.
            timeout_s: Overrides the client's timeout.

        Returns:
            A page of messages, sorted by name.

        Raises:
            UnknownTopic: There is no such topic.

        Example:
            names = [each.name for each in tally.admin.list_retained_messages("home", prefix="home/kitchen/")]
        """
        check_count("limit", limit, 1, PAGE_MAX)
        last_name = place_of(after).decode(errors="replace")
        request = built(pb.ListRetainedMessagesRequest, topic=topic, prefix=prefix, after=last_name, limit=limit)
        reply = await self._call(request, pb.ListRetainedMessagesReply, timeout_s)
        return Page(read_all(RetainedMessage, reply.messages), reply.next.encode())

    @operation
    async def delete_retained_message(self, topic: str, name: str, *, timeout_s: float | None = None) -> bool:
        """Delete a retained MQTT message. Subscribers are not told.

        Args:
            topic: The topic.
            name: The MQTT topic name.
            timeout_s: Overrides the client's timeout.

        Returns:
            Whether it existed.

        Raises:
            UnknownTopic: There is no such topic.

        Example:
            tally.admin.delete_retained_message("home", "home/kitchen/lamp")
        """
        request = built(pb.DeleteRetainedMessageRequest, topic=topic, name=name)
        reply = await self._call(request, pb.DeleteRetainedMessageReply, timeout_s)
        return reply.deleted
