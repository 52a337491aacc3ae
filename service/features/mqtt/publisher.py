"""Stores clients' messages in topics, and their retained copies in the metadata shard.

The retained copy comes last, so that a refused publish changes nothing. A reservation covers the time between the two.

The two are on different shards, and almost every refusal comes from the topic. A new subscriber may get both.
"""

import asyncio
import secrets
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from time import monotonic
from typing import NamedTuple

from msgspec import msgpack

from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.api import Core
from tallymq.service.core.errors import Error, Refused
from tallymq.service.core.simple.coalescing import BATCH_CALLS_MAX, Coalescer
from tallymq.service.core.simple.errors import outcomes, raise_first
from tallymq.service.core.simple.model import MESSAGES_MAX, Message
from tallymq.service.core.simple.placement import queue_of_key
from tallymq.service.core.simple.records import encode_records
from tallymq.service.features.mqtt.calls import RETRY_S, from_any_host, on_store
from tallymq.service.features.mqtt.model import CLIENT_ID, QOS, RETAIN, Publication
from tallymq.service.features.mqtt.names import check_topic_name
from tallymq.service.features.mqtt.store import MqttStore
from tallymq.txn.model.commands import RetainMqttMessage

SHARED_MESSAGES_MAX, SHARED_SIZE_MAX = MESSAGES_MAX // BATCH_CALLS_MAX, 4 << 10
"""A call up to these limits shares its frame with those of other connections."""
RETAINED_MESSAGES_MAX = 64
"""The most retained messages of one call. Each is a proposal in the metadata shard, which all tenants share."""
THROTTLED_S_MAX = 10.0
"""How long a message waits for a quota or an overload to pass. MQTT cannot ask a client to retry later."""
_BOUNDED_HEADERS = frozenset((QOS, RETAIN, CLIENT_ID))
_Call = Callable[[], Awaitable[object]]


class _Copy(NamedTuple):
    """A retained copy that is on its way, with the token of its reservation."""

    command: RetainMqttMessage
    size_max: int
    """Also of the messages of its name that it supersedes in the same call, because the limits apply to each."""
    token: int


def check_publication(message: Publication) -> None:
    """Raise Refused if a message cannot be stored, so that it does not fail the others in its frame."""
    check_topic_name(message.name)
    if not _BOUNDED_HEADERS.issuperset(message.headers):
        encode_records([Message("any", headers=message.headers)], 0)


class Publisher:
    """Publishes checked messages for all connections. A call returns once a majority has them, or raises Refused.

    Unless it `waits`, a quota, a pause or an overload fails a call at once.
    """

    def __init__(self, core: Core, *, waits: bool = True) -> None:
        self._core = core
        self._waits = waits
        self._sends = Coalescer(self._send)

    def shard_of(self, topic: str, name: str) -> int:
        """Return the shard that stores an MQTT topic name, or 0 if this server does not know the topic yet."""
        found = self._core.forwarding.directory.topic(topic)
        return found.queue_shards[queue_of_key(name, len(found.queue_shards))] if found else 0

    async def publish(self, principal: Principal, topic: str, shard: int, messages: Sequence[Publication]) -> None:
        """Store messages in order. Either all are plain, or all are retained, or all delete a retained message.

        They are those of one shard, so that a refusal concerns all of them, and the call can wait and try again.
        """
        if RETAIN in messages[0].headers:
            send = partial(self._core.simple.send, principal, [_record(topic, message) for message in messages])
            await self._send_and_retain(principal, topic, messages, send)
        elif len(messages) <= SHARED_MESSAGES_MAX and sum([each.size for each in messages]) <= SHARED_SIZE_MAX:
            await self._sends.submit((from_any_host(principal), topic, shard), messages)
        else:
            await self._send((principal, topic, shard), [messages])

    async def publish_once(self, principal: Principal, topic: str, message: Publication, request_id: str) -> None:
        """Store a message unless one was stored under this request id."""

        async def send() -> None:
            try:
                await self._core.simple.send_one(
                    from_any_host(principal), _record(topic, message), request_id=request_id
                )
            except Refused as refused:
                # A client's retry may differ from the original, as in its remaining lifetime.
                if refused.name != Error.REQUEST_ID_REUSED:
                    raise

        if RETAIN in message.headers:
            await self._send_and_retain(principal, topic, [message], send)
        else:
            await self._throttled(send)

    async def _send_and_retain(
        self, principal: Principal, topic: str, messages: Sequence[Publication], send: _Call
    ) -> None:
        copies = _copies_of(topic, messages)
        await self._throttled(partial(self._reserve_and_send, principal, copies, send))
        # The names differ, so the order does not matter, and the commands can share a log entry.
        results = await outcomes([self._confirm(principal, each) for each in copies])
        try:
            raise_first(results)
        except Refused as refused:
            # The topic has the message, so the client must not be told that nothing happened.
            raise Refused(Error.OUTCOME_UNKNOWN, f"the message was not retained: {refused.name}") from refused

    async def _reserve_and_send(self, principal: Principal, copies: list[_Copy], send: _Call) -> None:
        results = await outcomes([self._reserve(principal, each) for each in copies])
        try:
            raise_first(results)
            is_full = any(results)
            # A deletion always passes. Beyond the quota, it goes without its empty message.
            if copies[0].size_max or not is_full:
                await send()
        except Refused:
            reserved = [each for each, result in zip(copies, results, strict=True) if not isinstance(result, Refused)]
            await outcomes([self._cancel(principal, each) for each in reserved])
            raise

    async def _reserve(self, principal: Principal, copy: _Copy) -> bool:
        topic, name = copy.command.topic, copy.command.name
        return await on_store(self._core, MqttStore.reserve_retained, principal, topic, name, copy.size_max, copy.token)

    async def _confirm(self, principal: Principal, copy: _Copy) -> None:
        confirm = partial(on_store, self._core, MqttStore.confirm_retained, principal, copy.command, copy.token)
        await self._throttled(confirm)

    async def _cancel(self, principal: Principal, copy: _Copy) -> None:
        await on_store(self._core, MqttStore.cancel_retained, principal, copy.command.topic, copy.token)

    async def _send(self, target: tuple[Principal, str, int], calls: list[Sequence[Publication]]) -> None:
        principal, topic, _ = target
        records = [_record(topic, message) for messages in calls for message in messages]
        await self._throttled(partial(self._core.simple.send, principal, records))

    async def _throttled(self, send: _Call) -> None:
        until_s = monotonic() + (THROTTLED_S_MAX if self._waits else 0)
        while True:
            try:
                await send()
                return
            except Refused as refused:
                pause_s = refused.retry_after_ms / 1_000 or RETRY_S
                if not (refused.row.definite and refused.row.retryable) or monotonic() + pause_s > until_s:
                    raise
            self._core.draining.check()
            await asyncio.sleep(pause_s)


def _record(topic: str, message: Publication) -> Message:
    return Message(topic, message.payload, message.name, headers=message.headers)


def _copies_of(topic: str, messages: Sequence[Publication]) -> list[_Copy]:
    """Return the retained copy of each name's last message."""
    copies: dict[str, _Copy] = {}
    for message in messages:
        encoded = msgpack.encode(message) if message.payload else b""
        command = RetainMqttMessage(topic, message.name, encoded, 1_000 * (message.expiry_s or 0))
        earlier = copies.get(message.name)
        size_max = max(len(encoded), earlier.size_max if earlier else 0)
        copies[message.name] = _Copy(command, size_max, secrets.randbits(63))
    return list(copies.values())
