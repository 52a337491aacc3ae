"""One connection's hold on an MQTT session.

Clients reuse packet IDs, so one cannot be the request id of a QoS 2 message. The session saves a random request id
before the publish, and drops it before PUBCOMP. A connection's QoS 2 messages are stored one at a time, to keep their
order.
"""

import asyncio
import secrets
from collections import defaultdict
from collections.abc import Sequence
from itertools import groupby

import structlog
from msgspec import msgpack

from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.errors import Error, Refused, from_exception
from tallymq.service.core.simple.errors import outcomes, raise_first
from tallymq.service.core.tasks import Tasks
from tallymq.service.features.mqtt.access import Access
from tallymq.service.features.mqtt.calls import on_store
from tallymq.service.features.mqtt.checkpoints import Checkpoints
from tallymq.service.features.mqtt.epochs import carry_over
from tallymq.service.features.mqtt.model import RETAIN, Client, Login, Options, Place, Progress, Publication, Stored
from tallymq.service.features.mqtt.outbox import Outbox
from tallymq.service.features.mqtt.publisher import RETAINED_MESSAGES_MAX, check_publication
from tallymq.service.features.mqtt.refusals import is_final
from tallymq.service.features.mqtt.store import SESSION_EXPIRY_S_MAX, VALUE_BYTES_MAX, MqttStore, Will
from tallymq.service.features.mqtt.subscriptions import Services, Subscriptions
from tallymq.txn.model.commands import CloseMqttSession, SaveMqttSession

UNRELEASED_MAX = 1_024
"""A client's QoS 2 messages between PUBLISH and PUBREL."""

log = structlog.get_logger("tallymq.service.features.mqtt")


class Session:
    """The front calls one coroutine at a time, and passes the client's acknowledgements to `outbox` at any time.

    An error that concerns one message or filter, and that a retry would repeat, is returned. Any other is raised as
    Refused, except by `publish`. The connection must then end, so that the client connects and sends again.
    """

    def __init__(self, services: Services, number: int, principal: Principal, login: Login, client: Client) -> None:
        self.number = number
        self.principal = principal
        self.access = Access(principal, login.client_id)
        self.login = login
        self.expiry_s = min(login.expiry_s, SESSION_EXPIRY_S_MAX)
        self.with_will = False
        self.is_resumed = False
        self.epoch = services.core.forwarding.directory.epoch()
        self.index = 0
        """The Raft index at which it was opened; 0 until then."""
        self._services = services
        self._client = client
        self._tasks = Tasks(self._failed)
        self._lock = asyncio.Lock()
        """Held while the subscriptions change."""
        self._checkpoints = Checkpoints(self._save if self.expiry_s else None, self._tasks)
        clock_ms = services.core.forwarding.directory.clock_ms
        self.outbox = Outbox(client, login.receive_max, self._checkpoints, self._tasks, self._load, clock_ms)
        self._subscriptions = Subscriptions(services, self.access, login, self.outbox, self._tasks, self.end)
        self._restored = Progress()
        self._unreleased: dict[int, str] = {}
        self._refused: dict[str, Refused] = {}
        """By MQTT topic name: the error of a message that the client will send again on its next connection."""
        self._has_started = self._may_be_open = False

    async def open(self) -> None:
        """Take the session, from another connection if need be."""
        services, login, principal, will = self._services, self.login, self.principal, None
        if login.will is not None:
            delay_s = min(login.will_delay_s, SESSION_EXPIRY_S_MAX)
            try:
                principal, topic = await self._target_of(login.will)
            except Refused as refused:
                raise self._note_refusal(login.will, refused) from None
            will = Will(topic, msgpack.encode(login.will), 1_000 * delay_s)
        asked = (login.client_id, services.server, self.number, login.clean_start, 1_000 * self.expiry_s, will)
        async with self._lock:
            self._may_be_open = True
            try:
                opened = await on_store(services.core, MqttStore.open_session, principal, *asked)
            except Refused as refused:
                self._may_be_open = not refused.row.definite
                raise
            self.index, self.is_resumed = opened.index, opened.is_resumed
            if opened.progress:
                self._restored = msgpack.decode(opened.progress, type=Progress)
                await carry_over(services.core, self.access.to_read(), self._restored)
                await self._subscriptions.restore(self._restored)

    def start(self) -> None:
        """Begin to deliver, once the client has been told that it is connected."""
        self._has_started = self.with_will = True
        self._unreleased = self._restored.unreleased
        self.outbox.resume(self._restored.in_flight)
        self._subscriptions.start()

    def end(self, reason: Refused) -> None:
        """Stop delivering, and make the front close the connection."""
        self._subscriptions.stop()
        self._client.end(reason)

    def close(self) -> CloseMqttSession | None:
        """Stop all work, and return the command that gives up the session, if one is needed."""
        self._subscriptions.stop()
        self._tasks.cancel()
        if not self._may_be_open:
            return None
        progress = self._progress() if self._has_started and self.expiry_s else b""
        progress = progress if len(progress) <= VALUE_BYTES_MAX else b""
        expiry_ms = 1_000 * min(self.expiry_s, SESSION_EXPIRY_S_MAX)
        return CloseMqttSession(self._services.server, self.number, expiry_ms, self.with_will, progress)

    async def publish(self, messages: Sequence[Publication]) -> list[Refused | None]:
        """Store messages of QoS 0 or 1 in order, and return the error of each, also one that is not final."""
        errors: dict[int, Refused | None] = {}
        frames: dict[int, tuple[tuple[Principal, str], object]] = {}
        for at, message in enumerate(messages):
            try:
                # Retained messages have limits of their own, and deletions are exempt from them.
                kind = (bool(message.payload), at // RETAINED_MESSAGES_MAX) if RETAIN in message.headers else None
                frames[at] = await self._target_of(message), kind
            except Refused as refused:
                errors[at] = self._note_refusal(message, refused)

        async def store(principal: Principal, topic: str, shard: int, places: list[int]) -> None:
            results = await self._store(principal, topic, shard, [messages[at] for at in places])
            errors.update(zip(places, results, strict=True))

        failure = None
        try:
            for ((principal, topic), _), group in groupby(frames, frames.__getitem__):
                by_shard = defaultdict(list)
                for at in group:
                    by_shard[self._services.publisher.shard_of(topic, messages[at].name)].append(at)
                raise_first(await outcomes([store(principal, topic, *each) for each in by_shard.items()]))
        except Refused as refused:
            # Other topics and shards may have stored their messages, and those must be acknowledged.
            failure = refused
        return [errors.get(at, failure) for at in range(len(messages))]

    async def reserve(self, packet_ids: Sequence[int]) -> None:
        """Save a request id for each new QoS 2 packet ID, so that a retry on any server uses the same."""
        new = {each: secrets.token_urlsafe(16) for each in packet_ids if each not in self._unreleased}
        if len(self._unreleased) + len(new) > UNRELEASED_MAX:
            raise Refused(Error.MQTT_LIMIT_REACHED, f"more than {UNRELEASED_MAX:,} messages wait for PUBREL")
        if new:
            self._unreleased.update(new)
            await self._checkpoints.save()

    async def publish_once(self, packet_id: int, message: Publication) -> Refused | None:
        """Store the QoS 2 message of a reserved packet ID unless that was done before, and return its error."""
        if request_id := self._unreleased[packet_id]:
            try:
                await self._services.publisher.publish_once(*await self._target_of(message), message, request_id)
            except Refused as refused:
                return self._note_refusal(message, refused)
            # The session may outlast the topic's memory of the request id.
            self._unreleased[packet_id] = ""
            self._checkpoints.save_soon()
        return None

    async def release(self, packet_ids: Sequence[int]) -> list[bool]:
        """Free QoS 2 packet IDs for new messages, and return whether each was in use."""
        found = [self._unreleased.pop(each, None) is not None for each in packet_ids]
        if any(found):
            await self._checkpoints.save()
        return found

    async def subscribe(self, wanted: Sequence[Options]) -> list[int | Refused]:
        """Return the granted QoS or the error of each subscription."""
        results: list[int | Refused] = []
        async with self._lock:
            with self._subscriptions.changing():
                for options in wanted:
                    try:
                        results.append(await self._subscriptions.add(options))
                    except Refused as refused:
                        results.append(_final(refused))
                await self._checkpoints.save()
        return results

    async def unsubscribe(self, filters: Sequence[str]) -> list[bool]:
        """Return whether each subscription existed."""
        async with self._lock:
            with self._subscriptions.changing():
                found = [self._subscriptions.remove(text) for text in filters]
        if any(found):
            await self._checkpoints.save()
        return found

    async def refresh(self) -> None:
        """Follow a change of topics or grants. Raises Refused if a subscription is no longer allowed."""
        async with self._lock:
            await self._subscriptions.refresh()

    async def _store(
        self, principal: Principal, topic: str, shard: int, messages: list[Publication]
    ) -> list[Refused | None]:
        """Store messages of one shard in one call, and return the error of each."""
        try:
            await self._services.publisher.publish(principal, topic, shard, messages)
        except Refused as refused:
            if len(messages) == 1 or RETAIN not in messages[0].headers or not is_final(refused):
                return [self._note_refusal(message, refused) for message in messages]
            # Nothing was stored. The limit may concern only some of the retained messages, so each is tried alone.
            return [(await self._store(principal, topic, shard, [message]))[0] for message in messages]
        return [None] * len(messages)

    async def _target_of(self, message: Publication) -> tuple[Principal, str]:
        """Return as whom a message is published, and to which topic."""
        if earlier := self._refused.get(message.name):
            # The topic or the grant may exist by now, and this message must not overtake the earlier one of its name.
            raise earlier.with_traceback(None)
        check_publication(message)
        principal = self.access.to_publish(message.name)
        return principal, await self._services.catalog.topic_for(principal, message.name)

    def _note_refusal(self, message: Publication, refused: Refused) -> Refused:
        """Report and return a final error. Raise any other."""
        error = _final(refused)
        self._services.refusals.note(self.principal.name, self.login.client_id, message.name, error)
        if message.qos and not self.login.has_reason_codes:
            self._refused[message.name] = error
        return error

    async def _load(self, place: Place) -> Stored | None:
        """Return a message that an earlier connection had in flight, if the client may still read it."""
        load, reader = self._services.catalog.load, self.access.to_read()
        stored = await load(reader, place)
        if stored is not None and self.access.to_consume(stored.message.name) != reader:
            return await load(self.principal, place)
        return stored

    def _progress(self) -> bytes:
        subscriptions, positions = list(self._subscriptions.by_filter.values()), self._subscriptions.positions()
        return msgpack.encode(Progress(subscriptions, positions, self.outbox.in_flight(), self._unreleased))

    async def _save(self, sequence: int) -> None:
        command = SaveMqttSession(self._services.server, self.number, sequence, self._progress())
        await on_store(self._services.core, MqttStore.save_session, command)

    def _failed(self, error: BaseException) -> None:
        if not isinstance(error, Refused):
            log.error("MQTT delivery failed", exc_info=error)
        self.end(from_exception(error))


def _final(refused: Refused) -> Refused:
    """Return an error that the client is told as the outcome of its request. Raise any other."""
    if is_final(refused):
        return refused
    raise refused
