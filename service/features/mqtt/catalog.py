"""Maps the first level of an MQTT topic to the topics that a principal may use, and reads single messages of them."""

from collections.abc import AsyncIterator, Iterator, Mapping
from functools import partial

from msgspec import msgpack

from tallymq.proto.broker_logic.broadcast import Position, ReadOptions
from tallymq.proto.broker_logic.model import Delivered
from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.api import Core
from tallymq.service.core.consume.queue_reads import QueueReads
from tallymq.service.core.errors import Error, Refused, ignoring
from tallymq.service.core.simple.coalescing import Coalescer
from tallymq.service.core.simple.model import Received
from tallymq.service.core.simple.records import received_messages
from tallymq.service.core.simple.tokens import Tokens
from tallymq.service.features.mqtt.calls import from_any_host, on_store, retrying
from tallymq.service.features.mqtt.model import Place, Publication, Stored
from tallymq.service.features.mqtt.names import WILDCARDS, first_level, fixed_prefix, name_of, tree_of
from tallymq.service.features.mqtt.store import PAGE_MESSAGES_MAX, MqttStore, Topics
from tallymq.txn.metadata.tenant import tenant_subject

CACHED_MAX = 100_000

_Question = tuple[Principal, str, bool]


class Catalog:
    """`catch_all` names the topic for first levels that name none; "" for no such topic. Methods raise Refused."""

    def __init__(self, core: Core, catch_all: str) -> None:
        self.catch_all = catch_all
        self._core = core
        self._tokens = Tokens(core.cluster_name)
        self._cache: dict[_Question, Topics] = {}
        self._levels: dict[str, Mapping[str, int]] = {}
        self._topic_id_next = 0
        self._level_lookups = Coalescer(self._look_up_levels)
        self._lookups = Coalescer(self._look_up)
        self._ends = Coalescer(self._find_end)

    def forget(self) -> None:
        """Drop the cached answers, and those that are on their way."""
        self._cache, self._levels = {}, {}

    async def topic_for(self, principal: Principal, name: str) -> str:
        """Return the topic that stores the messages of an MQTT topic name."""
        for topic in (await self._topics((principal, first_level(name), True))).ids:
            return topic
        raise Refused(Error.UNKNOWN_TOPIC, first_level(name))

    async def topics_for(self, principal: Principal, pattern: str) -> Topics:
        """Return the topics whose messages may match a filter."""
        return await self._topics((principal, first_level(pattern), False))

    async def levels(self, principal: Principal) -> Mapping[str, int]:
        """Return the first levels that name a topic of a principal's tenant, whether or not it may use them.

        Each has the time until which the catch-all took its messages. They include all that `topics_for` has returned.
        """
        cache, tenant = self._levels, tenant_subject(principal.name)
        if (found := cache.get(tenant)) is None:
            found = cache[tenant] = (await self._level_lookups.submit(from_any_host(principal), None))[0]
        return found

    async def _look_up_levels(self, principal: Principal, _callers: list[None]) -> Mapping[str, int]:
        return await on_store(self._core, MqttStore.find_handovers, principal)

    async def _topics(self, question: _Question) -> Topics:
        # Only answers are shared between hosts, so that the audit log has the address of each denied client.
        cache, key = self._cache, (from_any_host(question[0]), *question[1:])
        if (found := cache.get(key)) is None:
            found, _ = await self._lookups.submit(question, None)
            if found.id_next != self._topic_id_next:
                # The news of a new topic may still be on its way.
                self._topic_id_next = found.id_next
                self._levels = {}
            if len(cache) >= CACHED_MAX:
                cache.clear()
            cache[key] = found
        return found

    async def _look_up(self, question: _Question, _callers: list[None]) -> Topics:
        principal, level, to_publish = question
        tenant = tenant_subject(principal.name)
        name, catch_all = None if level in WILDCARDS else tenant + level, self.catch_all and tenant + self.catch_all
        return await on_store(self._core, MqttStore.find_topics, principal, name, catch_all, to_publish)

    async def end_of(self, principal: Principal, topic: str) -> Position:
        """Return the position after every message that was acknowledged before this call."""
        return (await self._ends.submit((from_any_host(principal), topic), None))[0]

    async def _find_end(self, asked: tuple[Principal, str], _callers: list[None]) -> Position:
        return await self._core.broadcasts.start(asked[0], ReadOptions(asked[1]))

    def stored_in(self, delivered: Delivered, topic_id: int) -> Iterator[Stored]:
        """Yield the messages of a broadcast read."""
        return (self.stored(each, topic_id) for each in received_messages(delivered, "", self._tokens))

    def stored(self, received: Received, topic_id: int = 0) -> Stored:
        """Return a message of a queue as an MQTT message."""
        name = name_of(received.topic, received.key, self.catch_all)
        place = Place(received.topic, topic_id, received.queue, received.offset)
        message = Publication(name, received.body, dict(received.headers))
        return Stored(place, message, received.visible_time_ms, received if received.compression else None)

    async def retained(self, principal: Principal, topic: str, pattern: str) -> AsyncIterator[Stored]:
        """Yield the retained messages of a topic that match a filter."""
        prefix, tree, start = fixed_prefix(pattern), tree_of(pattern), ""
        limit = 1 if prefix == pattern else PAGE_MESSAGES_MAX
        while True:
            read = partial(on_store, self._core, MqttStore.read_retained, principal, topic, prefix, start, limit)
            page = await retrying(self._core, read)
            for name, each in page:
                if tree.match(name):
                    message = msgpack.decode(each.message, type=Publication)
                    yield Stored(Place(topic, retained=name), message, each.stored_ms)
            if len(page) < PAGE_MESSAGES_MAX:
                return
            start = page[-1][0] + "\0"

    async def load(self, principal: Principal, place: Place) -> Stored | None:
        """Return a message, or None if it is gone or the principal may no longer read it."""
        with ignoring(Error.UNKNOWN_TOPIC, Error.TOPIC_DELETING, Error.PERMISSION_DENIED):
            if place.retained:
                found = [each async for each in self.retained(principal, place.topic, place.retained)]
            else:
                found = await retrying(self._core, partial(self._read, principal, place))
            return next((each for each in found if each.place == place), None)
        return None

    async def _read(self, principal: Principal, place: Place) -> list[Stored]:
        forwarding = self._core.forwarding
        topic = await forwarding.topic(principal, place.topic)
        if topic.topic_id != place.topic_id:
            return []
        shard = topic.queue_shards[place.queue]
        options = ReadOptions(place.topic, records_max=1, may_skip=True)
        page = await forwarding.call(
            QueueReads.read_queues, principal, options, topic.topic_id, shard, {place.queue: place.offset}
        )
        return [each for delivered in page.deliveries for each in self.stored_in(delivered, topic.topic_id)]
