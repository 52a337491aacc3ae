"""Connects the subscriptions of one session to their sources, and passes the messages to its outbox."""

import asyncio
from collections.abc import Callable, Coroutine, Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from typing import Any, NamedTuple

from msgspec.structs import replace

from tallymq.proto.broker_logic.broadcast import Position
from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.api import Core
from tallymq.service.core.errors import Error, Refused, ignoring
from tallymq.service.core.tasks import Tasks
from tallymq.service.features.mqtt.access import Access
from tallymq.service.features.mqtt.calls import on_store
from tallymq.service.features.mqtt.catalog import Catalog
from tallymq.service.features.mqtt.feeds import GONE, Feeds, Reader, earliest
from tallymq.service.features.mqtt.model import (
    CLIENT_ID,
    RETAIN,
    Delivery,
    Login,
    Options,
    Progress,
    Stored,
    Subscription,
)
from tallymq.service.features.mqtt.names import WILDCARDS, first_level, parse_filter
from tallymq.service.features.mqtt.outbox import Outbox
from tallymq.service.features.mqtt.publisher import Publisher
from tallymq.service.features.mqtt.refusals import Refusals
from tallymq.service.features.mqtt.shared import Member
from tallymq.service.features.mqtt.store import MqttStore, Topics
from tallymq.txn.metadata.tenant import tenant_subject

SUBSCRIPTIONS_MAX = 256
"""Per session."""


class Services(NamedTuple):
    """What the sessions of one server share."""

    core: Core
    catalog: Catalog
    feeds: Feeds
    publisher: Publisher
    refusals: Refusals
    tasks: Tasks
    server: int


class Subscriptions:
    """Implements `feeds.Subscriber`. The session runs one of its coroutines at a time; they raise Refused."""

    def __init__(
        self,
        services: Services,
        access: Access,
        login: Login,
        outbox: Outbox,
        tasks: Tasks,
        end: Callable[[Refused], None],
    ) -> None:
        self._access = access
        self.by_filter: dict[str, Subscription] = {}
        self._services = services
        self._login = login
        self._outbox = outbox
        self._tasks = tasks
        self._end = end
        self._readers: dict[str, Reader] = {}
        self._members: dict[tuple[Subscription, str], asyncio.Task[None]] = {}
        self._pauses = 1
        """The readers are in their feeds only while this is 0."""
        self._is_running = False
        self._resumed_ms = 0
        self._retained_due: dict[str, None] = {}
        """The filters whose retained messages have yet to be queued."""
        self._is_sending_retained = False
        self._levels: Mapping[str, int] = {}
        """As from `Catalog.levels`. Only a filter that begins with a wildcard, or covers two topics, needs them."""

    @property
    def principal(self) -> Principal:
        """As whom the topics of the subscriptions are read."""
        return self._access.to_read()

    async def restore(self, progress: Progress) -> None:
        """Continue from what was stored. A subscription that is no longer allowed is dropped."""
        self._resumed_ms = self._services.core.forwarding.directory.clock_ms() if progress.subscriptions else 0
        self._readers = {topic: Reader(self, topic, start, []) for topic, start in progress.positions.items()}
        for each in progress.subscriptions:
            with ignoring(Error.PERMISSION_DENIED, Error.MQTT_LIMIT_REACHED):
                self.by_filter[each.options.filter] = await self._bound(each)

    def start(self) -> None:
        """Begin to deliver."""
        self._is_running = True
        self._connect()
        self._resume()

    def stop(self) -> None:
        """Deliver nothing more."""
        self._is_running = False
        self._pause()

    def fail(self, reason: Refused) -> None:
        """End the connection."""
        self._end(reason)

    def positions(self) -> dict[str, Position]:
        """Return where the next connection must continue on each topic."""
        found = {topic: reader.position for topic, reader in self._readers.items()}
        for place in self._outbox.queued():
            position = found.get(place.topic)
            if position and position.topic_id == place.topic_id and place.queue < len(position.offsets):
                position.offsets[place.queue] = min(position.offsets[place.queue], place.offset)
        return found

    @contextmanager
    def changing(self) -> Iterator[None]:
        """Hold back messages during `add`, `remove` or `refresh`, so that no reader passes a new filter's start."""
        self._pause()
        try:
            yield
        finally:
            if self._retained_due and self._is_running and not self._is_sending_retained:
                self._is_sending_retained = True
                self._pause_during(self._send_retained)
            self._resume()

    async def add(self, options: Options) -> int:
        """Add or replace a subscription, and return the granted QoS."""
        share, _ = parse_filter(options.filter)
        known = self.by_filter.get(options.filter)
        if known is None and len(self.by_filter) >= SUBSCRIPTIONS_MAX:
            raise Refused(Error.MQTT_LIMIT_REACHED, f"a session has at most {SUBSCRIPTIONS_MAX} subscriptions")
        if known is None and self._login.expiry_s and tenant_subject(self.principal.name):
            await self._check_space()
        if share:
            # A lease may pass to another member, so a group cannot deliver exactly once.
            options = replace(options, qos=min(options.qos, 1))
        wanted = Subscription(options) if known is None else replace(known, options=options)
        self.by_filter[options.filter] = await self._bound(wanted)
        self._connect()
        if not share and (options.retain_handling == 0 or (options.retain_handling == 1 and known is None)):
            self._retained_due[options.filter] = None
        return options.qos

    def remove(self, text: str) -> bool:
        """Remove a subscription, and return whether it existed."""
        if self.by_filter.pop(text, None) is None:
            return False
        self._retained_due.pop(text, None)
        self._connect()
        return True

    async def refresh(self) -> None:
        """Follow a change of topics or grants."""
        for text, each in self.by_filter.items():
            topics = await self._topics_for(parse_filter(text)[1])
            if topics.ids != {name: start.topic_id for name, start in each.starts.items()}:
                with self.changing():
                    self.by_filter[text] = await self._bound(each)
                    self._connect()

    def offer(self, stored: Stored, matching: list[Subscription]) -> None:
        """Queue a message once, at the highest QoS of the matching subscriptions."""
        is_own = stored.message.headers.get(CLIENT_ID) == self._login.client_id
        wanting = [each.options for each in matching if not (is_own and each.options.no_local)]
        if not wanting or self._is_shadowed(stored):
            return
        delivery = _delivery(stored, wanting)
        # QoS 0 progress is not saved, so an earlier connection may have sent the message.
        if delivery.qos or stored.time_ms >= self._resumed_ms:
            self._outbox.add(delivery, stored)
            if self._outbox.is_full:
                self._pause_during(self._outbox.emptied)

    def _is_shadowed(self, stored: Stored) -> bool:
        """Return whether a message of the catch-all topic would pass for one of another topic, or of the server."""
        name, topic = stored.message.name, stored.place.topic
        if name.startswith("$"):
            return True
        level = first_level(name)
        if level not in self._levels or tenant_subject(topic) + level == topic:
            return False
        return stored.time_ms > self._levels[level]

    async def _topics_for(self, pattern: str) -> Topics:
        """Authorize a filter, and return its topics."""
        catalog = self._services.catalog
        topics = await catalog.topics_for(self._access.to_consume(pattern), pattern)
        if self._levels or len(topics.ids) > 1 or first_level(pattern) in WILDCARDS:
            self._levels = await catalog.levels(self._access.principal)
        return topics

    async def _check_space(self) -> None:
        await on_store(self._services.core, MqttStore.check_space, self.principal)

    async def _bound(self, subscription: Subscription) -> Subscription:
        """Return a subscription with a start on each topic that it now covers."""
        text, catalog = subscription.options.filter, self._services.catalog
        share, pattern = parse_filter(text)
        topics, starts = await self._topics_for(pattern), {}
        if share:
            await on_store(
                self._services.core, MqttStore.keep_group, self.principal, share, pattern, self._login.expiry_s
            )
        for name, topic_id in topics.ids.items():
            known, is_new = subscription.starts.get(name), 0 < subscription.topic_id_next <= topic_id
            with ignoring(*GONE):
                if share:
                    await self._member(text, name).join(start_at_latest=not is_new)
                if known is not None and known.topic_id == topic_id:
                    starts[name] = known
                elif share or is_new:
                    starts[name] = Position(topic_id, [], epoch=self._services.core.forwarding.directory.epoch())
                else:
                    starts[name] = await catalog.end_of(self.principal, name)
        return Subscription(subscription.options, starts, topics.id_next)

    def _member(self, text: str, topic: str) -> Member:
        services = self._services
        return Member(services.core, services.catalog, services.tasks, self.principal, text, topic)

    def _connect(self) -> None:
        """While paused: give each topic of the subscriptions a reader, or a member of its group."""
        by_topic: dict[str, list[Subscription]] = {}
        members, self._members = self._members, {}
        for text, each in self.by_filter.items():
            for topic in each.starts:
                if first_level(text) != "$share":
                    by_topic.setdefault(topic, []).append(each)
                elif (each, topic) in members:
                    self._members[each, topic] = members.pop((each, topic))
                elif self._is_running:
                    work = self._member(text, topic).run(partial(self._offer_shared, each.options), self._is_shadowed)
                    self._members[each, topic] = self._tasks.start(work)
        for unused in members.values():
            unused.cancel()
        self._readers = {topic: self._reader(topic, subscriptions) for topic, subscriptions in by_topic.items()}

    def _reader(self, topic: str, subscriptions: list[Subscription]) -> Reader:
        # If the topic was recreated, some subscriptions may not have followed yet.
        topic_id = max([each.starts[topic].topic_id for each in subscriptions])
        current = [each for each in subscriptions if each.starts[topic].topic_id == topic_id]
        known = self._readers.get(topic)
        if known is not None and known.start.topic_id == topic_id:
            return Reader(self, topic, known.start, current)
        return Reader(self, topic, earliest([each.starts[topic] for each in current]), current)

    def _offer_shared(self, options: Options, stored: Stored, on_done: Callable[[], None]) -> None:
        self._outbox.add(_delivery(stored, [options]), stored, on_done)

    async def _send_retained(self) -> None:
        while self._retained_due:
            text = next(iter(self._retained_due))
            del self._retained_due[text]
            subscription = self.by_filter[text]
            for topic in subscription.starts:
                async for stored in self._services.catalog.retained(self.principal, topic, text):
                    if text in self.by_filter and not self._is_shadowed(stored):
                        self._outbox.add(_delivery(stored, [subscription.options]), stored)
                    if self._outbox.is_full:
                        await self._outbox.emptied()
        self._is_sending_retained = False

    def _pause_during(self, work: Callable[[], Coroutine[Any, Any, None]]) -> None:
        async def run() -> None:
            await work()
            self._resume()

        self._pause()
        self._tasks.start(run())

    def _pause(self) -> None:
        self._pauses += 1
        for reader in self._readers.values():
            self._services.feeds.remove(reader)

    def _resume(self) -> None:
        self._pauses -= 1
        if self._pauses:
            return
        tenant = tenant_subject(self.principal.name)
        catch_all = self._readers.get(tenant + self._services.catalog.catch_all)
        ready = []
        for reader in self._readers.values():
            # A name's messages in the catch-all come before the first of its own topic.
            if catch_all and self._levels.get(reader.topic.removeprefix(tenant)) and not any(reader.start.offsets):
                catch_all.followers.append(reader)
            else:
                ready.append(reader)
        for reader in ready:
            self._services.feeds.add(reader)


def _delivery(stored: Stored, wanting: list[Options]) -> Delivery:
    qos = min(stored.message.qos, max([each.qos for each in wanting]))
    keeps_flag = RETAIN in stored.message.headers and any(each.retain_as_published for each in wanting)
    identifiers = [each.identifier for each in wanting if each.identifier]
    return Delivery(stored.place, qos, keeps_flag or bool(stored.place.retained), identifiers)
