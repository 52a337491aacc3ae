"""Lists and deletes what MQTT clients have stored: sessions and retained messages."""

from msgspec import Struct

from tallymq.proto.broker_logic.batches import KEY_BYTES_MAX
from tallymq.proto.broker_logic.quotas import subject_of_tenant
from tallymq.proto.broker_logic.validation import LIMIT_MAX, check_name, check_range, check_text
from tallymq.service.core.access.authorizer import Action, Authorizer, Principal, Resource
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.errors import Error, Refused
from tallymq.service.features.mqtt.store import MqttStore
from tallymq.txn.metadata.tenant import tenant_subject
from tallymq.txn.model.commands import DeleteMqttSession, RetainMqttMessage
from tallymq.txn.model.draft import Draft, reading
from tallymq.txn.model.keys import end_of
from tallymq.txn.mqtt import layout, retained, sessions

LIMIT_DEFAULT = 100
SESSION_ID_BYTES = 32
READ_AT_ONCE = 64
"""Each value may have 128 KiB."""


class SessionInfo(Struct, frozen=True):
    """A session, with the fields of the protobuf message `MqttSession`."""

    session_id: bytes
    tenant: str
    user: str
    client_id: str
    connected: bool
    expiry_time_ms: int
    counted_bytes: int


class RetainedInfo(Struct, frozen=True):
    """A retained message, with the fields of the protobuf message `RetainedMessage`."""

    name: str
    counted_bytes: int
    time_ms: int
    expiry_time_ms: int


class MqttAdmin:
    """Runs on the metadata shard's leader. An empty `tenant` means the caller's own or, without one, all."""

    def __init__(self, cluster: Cluster, store: MqttStore) -> None:
        self._cluster = cluster
        self._store = store

    async def list_mqtt_sessions(
        self, principal: Principal, tenant: str, after: bytes, limit: int
    ) -> list[SessionInfo]:
        """Return the sessions whose IDs sort after `after`."""
        check_range(limit, 1, LIMIT_MAX, "limit", zero=True)
        _check_id(after or bytes(SESSION_ID_BYTES), "after")
        subject, found, limit = _subject(principal, tenant), list[SessionInfo](), limit or LIMIT_DEFAULT
        draft, start, end = await self._read(), layout.SESSIONS + after + b"\0", end_of(layout.SESSIONS)
        while len(found) < limit and (page := draft.range(start, end, READ_AT_ONCE, layout.Session)):
            found += [_info(draft, key, each) for key, each in page if subject in ("", each.tenant)]
            await self._cluster.query_slice.pause()
            draft, start = reading(self._cluster.metadata.view), page[-1][0] + b"\0"
        return found[:limit]

    async def delete_mqtt_session(self, principal: Principal, tenant: str, session_id: bytes) -> bool:
        """Delete a session with its wills, and close its connection. Return whether it existed."""
        _check_id(session_id, "session_id")
        subject, metadata = _subject(principal, tenant), self._cluster.metadata
        session = (await self._read()).get(layout.SESSIONS + session_id, layout.Session)
        if session is None or subject not in ("", session.tenant):
            return False
        await self._cluster.require(metadata, DeleteMqttSession(session_id))
        self._store.evicted(session.server)
        return True

    async def list_retained_messages(
        self, principal: Principal, topic: str, prefix: str, after: str, limit: int
    ) -> list[RetainedInfo]:
        """Return a topic's retained messages whose names have a prefix and sort after `after`."""
        check_name(topic, "topic")
        check_text(prefix, 0, KEY_BYTES_MAX, "prefix")
        check_text(after, 0, KEY_BYTES_MAX, "after")
        check_range(limit, 1, LIMIT_MAX, "limit", zero=True)
        draft, found, limit = await self._read(), list[RetainedInfo](), limit or LIMIT_DEFAULT
        topic_id = self._cluster.topic(topic).topic_id
        while len(found) < limit and (page := retained.page(draft, topic_id, prefix, after + "\0", READ_AT_ONCE)):
            found += [RetainedInfo(name, len(each.message), each.stored_ms, each.ends_ms) for name, each in page]
            await self._cluster.query_slice.pause()
            draft, after = reading(self._cluster.metadata.view), page[-1][0]
        return found[:limit]

    async def delete_retained_message(self, principal: Principal, topic: str, name: str) -> bool:
        """Delete a retained message, without telling the subscribers. Return whether it existed."""
        check_name(topic, "topic")
        check_text(name, 1, KEY_BYTES_MAX, "name")
        if retained.find(await self._read(), self._cluster.topic(topic).topic_id, name) is None:
            return False
        await self._cluster.require(self._cluster.metadata, RetainMqttMessage(topic, name, b"", 0))
        return True

    async def _read(self) -> Draft:
        await self._cluster.catch_up(self._cluster.metadata)
        return reading(self._cluster.metadata.view)


def may_manage_sessions(authorizer: Authorizer, principal: Principal, tenant: str, **_: object) -> None:
    """Require the right to manage all users whose sessions a call covers."""
    prefix = tenant.removesuffix("/") + "/" if tenant else tenant_subject(principal.name)
    authorizer.authorize(principal, Action.MANAGE_ACCESS, Resource("user", prefix and f"{prefix}*"))


def _subject(principal: Principal, tenant: str) -> str:
    return subject_of_tenant(tenant) if tenant else tenant_subject(principal.name)


def _check_id(value: bytes, field: str) -> None:
    if len(value) != SESSION_ID_BYTES:
        raise Refused(Error.OUT_OF_RANGE, f"{field} has {len(value)} bytes, and a session's ID has {SESSION_ID_BYTES}")


def _info(draft: Draft, key: bytes, session: layout.Session) -> SessionInfo:
    session_id = key.removeprefix(layout.SESSIONS)
    owner = session.tenant.removesuffix("/"), session.principal, session.client_id
    return SessionInfo(
        session_id, *owner, bool(session.server), session.ends_ms, sessions.size_of(draft, session_id, session)
    )
