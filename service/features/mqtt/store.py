"""What the metadata shard's leader does for the nodes and gateways that serve MQTT."""

import asyncio
import hashlib
from collections.abc import Callable
from contextlib import suppress
from time import monotonic, time_ns
from weakref import WeakValueDictionary

import xxhash
from msgspec import Struct, msgpack
from msgspec.structs import replace

from tallymq.proto.broker_logic.batches import KEY_BYTES_MAX
from tallymq.proto.broker_logic.validation import TIME_MS_MAX, check_name, check_present, check_range, check_text
from tallymq.service.core.access.authorizer import CLUSTER, UNRESOLVED, Action, Authorizer, Principal, Resource
from tallymq.service.core.access.mqtt_grants import Filters
from tallymq.service.core.clients.refused_names import RefusedName, RefusedNames
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.consume.groups import ensure_in_metadata
from tallymq.service.core.errors import Error, Refused, from_outcome
from tallymq.service.core.lifecycle import Draining
from tallymq.service.core.tasks import Tasks
from tallymq.service.features.mqtt.names import first_level
from tallymq.service.features.mqtt.reservations import Reservations
from tallymq.txn.consumption.group_options import options_of
from tallymq.txn.metadata.tenant import tenant_subject
from tallymq.txn.model import keys
from tallymq.txn.model.access import Grant
from tallymq.txn.model.answers import TopicInfo
from tallymq.txn.model.commands import (
    CloseMqttSession,
    Command,
    OpenMqttSession,
    RetainMqttMessage,
    SaveMqttSession,
    UpdateGroup,
)
from tallymq.txn.model.draft import Draft, reading
from tallymq.txn.model.outcomes import MqttSessionOpened, Rejection, Result
from tallymq.txn.model.state import Mark, TopicState
from tallymq.txn.model.types import GroupOptions
from tallymq.txn.mqtt import layout, retained, sessions
from tallymq.txn.queries import lookup

VALUE_BYTES_MAX = 128 << 10
"""For each of a session's progress, a will and a retained message."""
WILDCARD_TOPICS_MAX = 256
POLL_S = 1.0
EVICTIONS_MAX = 1_024
WILL_WAIT_S = 1.5
"""How long a new connection waits for the will of the previous one, which should not overtake its messages."""
PAGE_MESSAGES_MAX = 32
SESSION_EXPIRY_S_MAX = 30 * 86_400
GROUP_EXPIRY_S_MIN = 3_600
HANDOVER_MS = 60_000
"""How long after a topic's creation a message of its name may still reach the catch-all. A server that is cut off from
this leader misses the topic for 30 s, and its last publishes may then wait for a quota and an election."""


class Will(Struct, frozen=True):
    """An encoded message for `topic`."""

    topic: str
    message: bytes
    delay_ms: int


class StoredWill(Struct, frozen=True):
    """A will, and who publishes it."""

    principal: Principal
    will: Will
    client_id: str = ""
    user_id: int = 0


class Grants(Struct, frozen=True):
    """A principal's grants on MQTT topics, at a revision of the access state."""

    grants: list[Grant]
    revision: int


class Topics(Struct, frozen=True):
    """The IDs of some topics by name. A topic that is created later has an ID of at least `id_next`."""

    ids: dict[str, int]
    id_next: int


class News(Struct, frozen=True):
    """The answer to a server's poll."""

    revision: int
    """Changes with the topics and the access state."""
    evicted: list[int]
    """The connections whose sessions were taken over."""
    valid_from: int
    """The server has lost the sessions that it opened before this index, because it was silent for too long."""


class MqttStore:
    """Sessions, retained messages and the mapping of topics. Every call raises Refused NOT_LEADER on other nodes."""

    def __init__(
        self, cluster: Cluster, authorizer: Authorizer, draining: Draining, catch_all: str, refused_names: RefusedNames
    ) -> None:
        self.seen_s: dict[int, float] = {}
        """When each server with sessions last showed a sign of life, in monotonic time."""
        self.on_change: Callable[[], None] = lambda: None
        self._cluster = cluster
        self._authorizer = authorizer
        self._draining = draining
        self._catch_all = catch_all
        self._refused_names = refused_names
        self._revision = 0
        self._groups_lock = asyncio.Lock()
        self._polls = WeakValueDictionary[int, asyncio.Event]()
        self._wills_published = asyncio.Event()
        self._reservations = Reservations()
        # A node may load this feature only as it takes over from a leader that had servers.
        metadata = cluster.metadata
        servers = metadata.view.range(layout.SERVERS, keys.end_of(layout.SERVERS), 1)
        self._has_followed = bool(servers) and len(metadata.voters) > 1
        self.metadata_changed()

    def metadata_changed(self) -> None:
        """Answer the polls, because topics or grants may have changed."""
        metadata = self._cluster.metadata
        if metadata.is_leader and self._has_followed:
            self._reservations.took_over()
        self._has_followed = not metadata.is_leader and len(metadata.voters) > 1
        self._revision = 0
        for news in self._polls.values():
            news.set()

    def wills_published(self) -> None:
        """Wake the connections that wait for a will."""
        self._wills_published.set()
        self._wills_published = asyncio.Event()

    async def find_topics(self, principal: Principal, name: str | None, catch_all: str, to_publish: bool) -> Topics:
        """Return the topic `name`, or else the catch-all, or else none. For None, all that the caller may use.

        A subscriber also gets the catch-all if that may have earlier messages of the name.
        """
        id_next = (await self._read()).counts().topic_id_next
        action = Action.PUBLISH if to_publish else Action.CONSUME
        if name is not None:
            topic = self._cluster.find_topic(name) or self._cluster.find_topic(catch_all)
            used, named = Resource("topic", topic.name if topic else catch_all or name), Resource("topic", name)
            # A caller that may use neither is denied the named topic, and so does not learn whether that exists.
            is_hidden = not any(self._authorizer.allows(principal, action, each) for each in (used, named))
            self._authorizer.authorize(principal, action, named if is_hidden else used)
            found = [topic] if topic else []
            earlier = self._earlier_catch_all(name) if catch_all and not to_publish else None
            if earlier and self._authorizer.allows(principal, action, Resource("topic", earlier.name)):
                found.insert(0, earlier)
            return Topics({each.name: each.topic_id for each in found}, id_next)
        tenant = tenant_subject(principal.name)
        ids = {
            each.name: each.topic_id
            for each in lookup.topics(self._cluster.metadata.view, tenant, id_next)
            if tenant_subject(each.name) == tenant
            and self._authorizer.allows(principal, action, Resource("topic", each.name))
        }
        if len(ids) > WILDCARD_TOPICS_MAX:
            raise Refused(Error.MQTT_LIMIT_REACHED, f"the filter covers more than {WILDCARD_TOPICS_MAX} topics")
        return Topics(ids, id_next)

    async def note_refusal(self, refused: RefusedName) -> None:
        """Let health name an MQTT topic whose message a server has refused."""
        for text in (refused.name, refused.user, refused.client_id, refused.error):
            check_range(len(text.encode()), 0, KEY_BYTES_MAX, "the length of a text in refused")
        # This node's clock decides when the notice ends.
        self._refused_names.renew(replace(refused, time_ms=time_ns() // 1_000_000))

    async def find_grants(self, principal: Principal) -> Grants:
        """Return the caller's grants on MQTT topics. Raises Refused unless it may stay connected."""
        policy = self._authorizer.policy
        return Grants(policy.mqtt_grants(principal.name), policy.revision)

    async def _find_levels(self, principal: Principal) -> list[str]:
        """Return the first levels that name a topic of the caller's tenant. They are for its server, not for it."""
        id_next, tenant = (await self._read()).counts().topic_id_next, tenant_subject(principal.name)
        names = [each.name for each in lookup.topics(self._cluster.metadata.view, tenant, id_next)]
        return [name.removeprefix(tenant) for name in names if tenant_subject(name) == tenant]

    async def find_handovers(self, principal: Principal) -> dict[str, int]:
        """For each level of `_find_levels`, return until when the catch-all took its messages, or 0 for never."""
        tenant = tenant_subject(principal.name)
        return {
            level: self._created_ms(tenant + level) + HANDOVER_MS if self._earlier_catch_all(tenant + level) else 0
            for level in await self._find_levels(principal)
        }

    def topic_of(self, will: Will, name: str) -> str:
        """Return the topic for a will to an MQTT topic, which may have been created since the client connected."""
        named = tenant_subject(will.topic) + first_level(name)
        return named if self._cluster.find_topic(named) else will.topic

    def publisher_of(self, stored: StoredWill, name: str) -> Principal:
        """Return who publishes a will to an MQTT topic, by the grants as they are now. Raises Refused."""
        principal = stored.principal
        if self._authorizer.user_id(principal, self._cluster.metadata.view) != stored.user_id:
            raise Refused(Error.UNAUTHENTICATED, "its user was deleted")
        filters = Filters(self._authorizer.policy.mqtt_grants(principal.name), principal.name, stored.client_id)
        return principal.over_mqtt() if filters.cover("publish", name) else principal

    async def open_session(
        self,
        principal: Principal,
        client_id: str,
        server: int,
        connection: int,
        clean_start: bool,
        expiry_ms: int,
        will: Will | None,
    ) -> MqttSessionOpened:
        """Give a connection the caller's session of this client ID. Each principal has its own client IDs."""
        check_present(server, "server")
        stored, delay_ms, user_id = b"", 0, self._authorizer.user_id(principal, self._cluster.metadata.view)
        if will is not None:
            # The expiry of a credential ends the connection, and must not suppress its will.
            stored = msgpack.encode(StoredWill(principal.direct()._replace(expires_ms=0), will, client_id, user_id))
            delay_ms = will.delay_ms
        check_value(stored, "the will", expiry_ms)
        session = session_id(principal.name, user_id, client_id)
        tenant = tenant_subject(principal.name)
        command = OpenMqttSession(session, tenant, server, connection, clean_start, expiry_ms, stored, delay_ms)
        command = replace(command, principal=principal.name, client_id=client_id)
        opened = await self._propose(command)
        assert isinstance(opened, MqttSessionOpened), "the result type of OpenMqttSession"
        self.seen_s[server] = monotonic()
        self.evicted(opened.evicted_server)
        with suppress(TimeoutError):
            async with asyncio.timeout(WILL_WAIT_S):
                while sessions.pending_wills(reading(self._cluster.metadata.view), session):
                    await self._wills_published.wait()
        return opened

    async def save_session(self, command: SaveMqttSession) -> None:
        """Store a session's progress. Raises Refused SESSION_TAKEN_OVER."""
        check_value(command.progress, "the session")
        if not await self._is_known(command.server):
            raise Refused(Error.SESSION_TAKEN_OVER)
        await self._cluster.require(self._cluster.metadata, command)

    async def close_session(self, command: CloseMqttSession) -> None:
        """End a connection."""
        check_value(command.progress, "the session", command.expiry_ms)
        if await self._is_known(command.server):
            await self._propose(command)

    async def poll(self, server: int, known_revision: int) -> News:
        """Note that a server is alive, and wait up to `POLL_S` for news. It proposes nothing."""
        news = self._news(server)
        if server in self.seen_s:
            self.seen_s[server] = monotonic()
        if news.evicted or news.revision != known_revision:
            return news
        changed = self._polls[server] = asyncio.Event()
        with Tasks() as tasks:
            await tasks.until_first(self._draining, tasks.start(changed.wait()), timeout_s=POLL_S)
        return self._news(server)

    async def keep_group(self, principal: Principal, share: str, pattern: str, expiry_s: int) -> None:
        """Create the group of a shared subscription. Without members it expires, but not before a member's session."""
        name = shared_group(principal, share, pattern)
        check_name(name, "group")
        wanted_ms = 1_000 * min(max(expiry_s, GROUP_EXPIRY_S_MIN), SESSION_EXPIRY_S_MAX)
        await self._cluster.catch_up(self._cluster.metadata)
        async with self._groups_lock:
            await ensure_in_metadata(self._cluster, name)
            group = lookup.group(self._cluster.metadata.view, name)
            # A group that an operator has told never to expire stays so.
            if group is None or not group.options_version or 0 < options_of(group).expires_after_ms < wanted_ms:
                await self._propose(UpdateGroup(name, GroupOptions(expires_after_ms=wanted_ms), ("expires_after_ms",)))

    async def check_space(self, principal: Principal) -> None:
        """Raise Refused MQTT_LIMIT_REACHED if the storage quota keeps the caller's stored sessions from growing."""
        if self._is_full(principal.name, principal):
            raise Refused(Error.MQTT_LIMIT_REACHED, "the tenant's storage quota is used up")

    async def reserve_retained(self, principal: Principal, topic: str, name: str, size: int, token: int) -> bool:
        """Before a publish: raise Refused if it could not be retained. Return whether the storage quota is used up."""
        _check_retained(topic, name, size)
        self._cluster.require_leader(self._cluster.metadata)
        self._reservations.end(topic, token)
        draft, reserved = reading(self._cluster.metadata.view), self._reservations.reserved_bytes[topic]
        if size and not retained.fits(draft, self._cluster.topic(topic).topic_id, name, size + reserved):
            raise from_outcome(Rejection.MQTT_LIMIT_REACHED)
        self._reservations.begin(topic, token, name, size)
        return self._is_full(topic, principal)

    async def confirm_retained(self, principal: Principal, command: RetainMqttMessage, token: int) -> None:
        """After a publish: retain its message, whatever the quota says by now."""
        _check_retained(command.topic, command.name, len(command.message), command.expiry_ms)
        await self._propose(command)
        earlier = self._earlier_catch_all(command.topic)
        if earlier and retained.find(reading(self._cluster.metadata.view), earlier.topic_id, command.name):
            await self._propose(RetainMqttMessage(earlier.name, command.name, b"", 0))
        self._reservations.end(command.topic, token)

    async def cancel_retained(self, principal: Principal, topic: str, token: int) -> None:
        """End the reservation of a publish that failed."""
        self._reservations.end(topic, token)

    async def read_retained(
        self, principal: Principal, topic: str, prefix: str, start: str, limit: int
    ) -> list[tuple[str, layout.Retained]]:
        """Return retained messages whose names begin with `prefix`, from the name `start` on."""
        check_range(limit, 1, PAGE_MESSAGES_MAX, "limit")
        await self._reservations.wait(topic, prefix)
        draft, found = await self._read(), self._cluster.find_topic(topic)
        return retained.page(draft, found.topic_id, prefix, start, limit) if found else []

    def evicted(self, server: int) -> None:
        """Answer the poll of a server, because one of its connections has lost its session."""
        if news := self._polls.get(server):
            news.set()

    def _earlier_catch_all(self, name: str) -> TopicInfo | None:
        """Return the catch-all if it took the messages of a topic's name until that topic was created."""
        catch_all = self._cluster.find_topic(tenant_subject(name) + self._catch_all)
        topic = catch_all and self._cluster.find_topic(name)
        is_earlier = catch_all and topic and catch_all.topic_id < topic.topic_id
        return catch_all if is_earlier and self._created_ms(name) else None

    def _created_ms(self, name: str) -> int:
        state = reading(self._cluster.metadata.view).get(keys.topic_key(name), TopicState)
        return state.created_ms if state else 0

    def _is_full(self, name: str, principal: Principal) -> bool:
        return self._cluster.charges is not None and bool(self._cluster.charges.full(name, principal.name))

    async def _read(self) -> Draft:
        await self._cluster.catch_up(self._cluster.metadata)
        return reading(self._cluster.metadata.view)

    async def _propose(self, command: Command) -> Result:
        try:
            return await self._cluster.require(self._cluster.metadata, command)
        finally:
            self.on_change()

    async def _is_known(self, server: int) -> bool:
        if server in self.seen_s:
            return True
        return (await self._read()).get(layout.key(layout.SERVERS, server), layout.Server) is not None

    def _news(self, server: int) -> News:
        shard = self._cluster.metadata
        self._cluster.require_leader(shard)
        draft, prefix = reading(shard.view), layout.key(layout.EVICTIONS, server)
        if not self._revision:
            topics = shard.view.range(keys.TOPICS, keys.end_of(keys.TOPICS), draft.counts().topic_id_next)
            self._revision = xxhash.xxh64_intdigest(msgpack.encode(topics), self._authorizer.policy.revision)
        evicted = [
            layout.last_number(each) for each, _ in draft.range(prefix, keys.end_of(prefix), EVICTIONS_MAX, Mark)
        ]
        known = draft.get(layout.key(layout.SERVERS, server), layout.Server)
        return News(self._revision, evicted, known.valid_from if known else shard.applied_index + 1)


def may_open_session(
    authorizer: Authorizer, principal: Principal, expiry_ms: int, will: Will | None, **_: object
) -> None:
    """Require an identity, the right to publish the will, and some topic to use if the session will be kept."""
    authorizer.authorize(principal, Action.DISCOVER, CLUSTER)
    some_topic = Resource("topic", UNRESOLVED)
    is_granted = authorizer.policy.mqtt_grants(principal.name) or authorizer.allows(
        principal, Action.PUBLISH, some_topic
    )
    if expiry_ms and not is_granted:
        authorizer.authorize(principal, Action.CONSUME, some_topic)
    if will is not None:
        authorizer.authorize(principal, Action.PUBLISH, Resource("topic", will.topic))


def may_share(authorizer: Authorizer, principal: Principal, share: str, pattern: str, **_: object) -> None:
    """Require the right to consume as the group of a shared subscription."""
    authorizer.authorize(principal, Action.CONSUME, Resource("consumer_group", shared_group(principal, share, pattern)))


def session_id(name: str, user_id: int, client_id: str) -> bytes:
    """Return the ID of a session. `user_id` keeps a user from resuming the sessions of an earlier one of its name."""
    return hashlib.sha256(msgpack.encode((name, client_id, user_id) if user_id else (name, client_id))).digest()


def shared_group(principal: Principal, share: str, pattern: str) -> str:
    """Return the consumer group of `$share/SHARE/PATTERN`."""
    return f"{tenant_subject(principal.name)}{share}.{xxhash.xxh64_hexdigest(pattern.encode())}"


def check_value(value: bytes, what: str, expiry_ms: int = 0) -> None:
    """Raise Refused unless a value may be stored, and for so long."""
    check_range(expiry_ms, 0, TIME_MS_MAX, "expiry_ms")
    _check_size(len(value), what)


def _check_retained(topic: str, name: str, size: int, expiry_ms: int = 0) -> None:
    check_name(topic, "topic")
    check_text(name, 1, KEY_BYTES_MAX, "name")
    check_range(expiry_ms, 0, TIME_MS_MAX, "expiry_ms")
    _check_size(size, "the retained message")


def _check_size(size: int, what: str) -> None:
    if size > VALUE_BYTES_MAX:
        raise Refused(Error.MQTT_LIMIT_REACHED, f"{what} has {size:,} bytes, and the limit is {VALUE_BYTES_MAX:,}")
