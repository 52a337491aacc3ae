"""MQTT sessions: which connection holds each, what it has saved, and when its will is due.

At most one connection holds a session, and only that one can change it. Progress and wills are opaque here.
"""

from msgspec.structs import replace

from tallymq.txn.messages import usage
from tallymq.txn.model import jumps
from tallymq.txn.model.commands import (
    CloseMqttSession,
    DeleteMqttSession,
    DropMqttServer,
    OpenMqttSession,
    SaveMqttSession,
)
from tallymq.txn.model.draft import Draft
from tallymq.txn.model.keys import SESSION_USAGE, end_of
from tallymq.txn.model.outcomes import Done, MqttSessionOpened, Rejection
from tallymq.txn.model.state import MARK, Mark
from tallymq.txn.mqtt import layout
from tallymq.txn.mqtt.layout import Attachment, PendingWill, Server, Session, key

SESSIONS_MAX = 1_000_000
"""Per tenant, and for all other callers together."""
WILLS_MAX = 16
"""Unpublished wills of one session. At this number, it cannot be opened with another."""
SESSION_BYTES = 1_024
"""What a session counts as, in addition to its progress and wills."""


def open_session(draft: Draft, command: OpenMqttSession) -> MqttSessionOpened | Rejection:
    """Give a session to a connection, and evict the one that holds it. A repeat gets the same answer."""
    session_id, holder = command.session, (command.server, command.connection)
    if attached := draft.get(key(layout.ATTACHMENTS, *holder), Attachment):
        return MqttSessionOpened(attached.index, attached.is_resumed, _held(draft, attached).progress)
    if draft.get(key(layout.EVICTIONS, *holder), Mark) is not None:
        return Rejection.SESSION_TAKEN_OVER
    known = draft.get(layout.SESSIONS + session_id, Session)
    is_full = known is None and layout.used(draft, _count_key(command.tenant)) >= SESSIONS_MAX
    if is_full or (command.will and len(pending_wills(draft, session_id)) >= WILLS_MAX):
        return Rejection.MQTT_LIMIT_REACHED
    evicted_server = 0 if known is None else known.server
    _evict(draft, known)
    known = remove(draft, layout.SESSIONS + session_id)
    is_resumed = known is not None and not command.clean_start and not _has_ended(draft, known)
    for will_key, pending in pending_wills(draft, session_id):
        if pending.due_ms > draft.stamped_ms:
            # Resuming cancels a delayed will [MQTT-3.1.3-9]. Ending the session makes it due.
            remove_will(draft, will_key)
            if not is_resumed:
                put_will(draft, will_key, PendingWill(pending.will, draft.stamped_ms))
    progress = known.progress if known is not None and is_resumed else b""
    session = Session(command.tenant, *holder, command.expiry_ms, progress, 0, 0, command.principal, command.client_id)
    draft.put(layout.SESSIONS + session_id, session)
    layout.add_usage(draft, _count_key(command.tenant), 1, command.tenant)
    attached = Attachment(session_id, draft.index, is_resumed, command.will, command.will_delay_ms)
    draft.put(key(layout.ATTACHMENTS, *holder), attached)
    if draft.get(key(layout.SERVERS, command.server), Server) is None:
        draft.put(key(layout.SERVERS, command.server), Server(draft.index))
    recount(draft, layout.SESSIONS + session_id)
    return MqttSessionOpened(draft.index, is_resumed, progress, evicted_server)


def save(draft: Draft, command: SaveMqttSession) -> Done | Rejection:
    """Store the holder's progress, unless it has stored a later one."""
    attached = draft.get(key(layout.ATTACHMENTS, command.server, command.connection), Attachment)
    if attached is None:
        return Rejection.SESSION_TAKEN_OVER
    session = _held(draft, attached)
    if command.sequence > session.sequence:
        saved = replace(session, progress=command.progress, sequence=command.sequence)
        draft.put(layout.SESSIONS + attached.session, saved)
        recount(draft, layout.SESSIONS + attached.session)
    return Done()


def close(draft: Draft, command: CloseMqttSession) -> Done:
    """End a connection. If it no longer holds its session, only forget its eviction."""
    holder = command.server, command.connection
    attached = draft.get(key(layout.ATTACHMENTS, *holder), Attachment)
    if attached is None:
        draft.delete(key(layout.EVICTIONS, *holder))
        return Done()
    session = _held(draft, attached)
    last = replace(session, progress=command.progress or session.progress, expiry_ms=command.expiry_ms)
    draft.put(layout.SESSIONS + attached.session, last)
    _detach(draft, key(layout.ATTACHMENTS, *holder), with_will=command.with_will)
    return Done()


def delete(draft: Draft, command: DeleteMqttSession) -> Done:
    """Delete a session, if it exists, and its unpublished wills."""
    session_key = layout.SESSIONS + command.session
    _evict(draft, draft.get(session_key, Session))
    remove(draft, session_key)
    for will_key, _ in pending_wills(draft, command.session):
        remove_will(draft, will_key)
    return Done()


def drop_server(draft: Draft, command: DropMqttServer) -> Done:
    """Void all connections of a server, end up to `limit` of them, and forget the server after the last."""
    attachments, evictions = key(layout.ATTACHMENTS, command.server), key(layout.EVICTIONS, command.server)
    attached = draft.range(attachments, end_of(attachments), command.limit, Attachment)
    evicted = draft.range(evictions, end_of(evictions), command.limit, Mark)
    for attachment_key, _ in attached:
        _detach(draft, attachment_key)
    for eviction_key, _ in evicted:
        draft.delete(eviction_key)
    if command.limit in (len(attached), len(evicted)):
        draft.put(key(layout.SERVERS, command.server), Server(draft.index + 1))
    else:
        draft.delete(key(layout.SERVERS, command.server))
    return Done()


def remove(draft: Draft, session_key: bytes) -> Session | None:
    """Delete and return a session that no connection holds."""
    session = draft.get(session_key, Session)
    if session is not None:
        draft.delete(session_key)
        if session.ends_ms:
            draft.delete(key(layout.EXPIRIES, session.ends_ms) + session_key)
        layout.add_usage(draft, _count_key(session.tenant), -1)
        usage.add(draft, usage_key(session.tenant), -session.counted_bytes)
    return session


def recount(draft: Draft, session_key: bytes) -> None:
    """Bring the usage of a session's tenant up to date with that session, if the shard counts usage."""
    if usage.is_on(draft) and (session := draft.get(session_key, Session)) and session.tenant:
        size = size_of(draft, session_key.removeprefix(layout.SESSIONS), session)
        if size != session.counted_bytes:
            usage.add(draft, usage_key(session.tenant), size - session.counted_bytes)
            draft.put(session_key, replace(session, counted_bytes=size))


def size_of(draft: Draft, session_id: bytes, session: Session) -> int:
    """Return the bytes that a session counts as."""
    attached = draft.get(key(layout.ATTACHMENTS, session.server, session.connection), Attachment)
    wills = [pending.will for _, pending in pending_wills(draft, session_id)]
    return SESSION_BYTES + len(session.progress) + sum(map(len, wills)) + (len(attached.will) if attached else 0)


def usage_key(tenant: str) -> bytes:
    """Return the key of the counter of a tenant's sessions."""
    return SESSION_USAGE + tenant.encode()


def pending_wills(draft: Draft, session_id: bytes) -> list[tuple[bytes, PendingWill]]:
    """Return the unpublished wills of a session's ended connections, with their keys."""
    prefix = layout.WILLS + session_id
    return draft.range(prefix, end_of(prefix), WILLS_MAX + 1, PendingWill)


def remove_will(draft: Draft, will_key: bytes) -> None:
    """Delete a pending will, if it exists."""
    if will_key.startswith(layout.WILLS) and (pending := draft.get(will_key, PendingWill)):
        draft.delete(will_key)
        draft.delete(key(layout.DUE_WILLS, pending.due_ms) + will_key)
        recount(draft, layout.SESSIONS + layout.session_of_will(will_key))


def _evict(draft: Draft, session: Session | None) -> None:
    if session is not None and session.server:
        draft.put(key(layout.EVICTIONS, session.server, session.connection), MARK)
        _detach(draft, key(layout.ATTACHMENTS, session.server, session.connection))


def _detach(draft: Draft, attachment_key: bytes, *, with_will: bool = True) -> None:
    attached = draft.get(attachment_key, Attachment)
    assert attached is not None, "a held session has an attachment"
    draft.delete(attachment_key)
    session_key, session = layout.SESSIONS + attached.session, _held(draft, attached)
    if with_will and attached.will:
        will_key = key(layout.WILLS + attached.session, session.server, session.connection)
        due_ms = draft.stamped_ms + min(attached.will_delay_ms, session.expiry_ms)
        put_will(draft, will_key, PendingWill(attached.will, due_ms))
    if session.expiry_ms:
        ends_ms = draft.stamped_ms + session.expiry_ms
        draft.put(session_key, replace(session, server=0, connection=0, ends_ms=ends_ms))
        draft.put(key(layout.EXPIRIES, ends_ms) + session_key, MARK)
        recount(draft, session_key)
    else:
        remove(draft, session_key)


def _has_ended(draft: Draft, session: Session) -> bool:
    """Return whether a session has been without a connection for its expiry interval."""
    return session.ends_ms - session.expiry_ms <= jumps.cutoff_ms(draft, draft.stamped_ms, session.expiry_ms)


def put_will(draft: Draft, will_key: bytes, pending: PendingWill) -> None:
    """Store a will, in place of the one under its key."""
    remove_will(draft, will_key)
    draft.put(will_key, pending)
    draft.put(key(layout.DUE_WILLS, pending.due_ms) + will_key, MARK)


def _held(draft: Draft, attached: Attachment) -> Session:
    session = draft.get(layout.SESSIONS + attached.session, Session)
    assert session is not None, "a session outlives its attachment"
    return session


def _count_key(tenant: str) -> bytes:
    return layout.SESSION_COUNTS + tenant.encode()
