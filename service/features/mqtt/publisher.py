"""Stores clients' messages in topics, and their retained copies in the metadata shard.

The retained copy comes last, so that a refused publish changes nothing. A reservation covers the time between the two.

The two are on different shards, and almost every refusal comes from the topic. A new subscriber may get both.
"""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from time import monotonic

from msgspec import msgpack

from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.api import Core
from tallymq.service.core.errors import Error, Refused
from tallymq.service.core.simple.coalescing import BATCH_CALLS_MAX, Coalescer
from tallymq.service.core.simple.model import MESSAGES_MAX, Message
from tallymq.service.core.simple.records import encode_records
from tallymq.service.features.mqtt.calls import RETRY_S, from_any_host, on_store
from tallymq.service.features.mqtt.model import CLIENT_ID, QOS, RETAIN, Publication
from tallymq.service.features.mqtt.names import check_topic_name
from tallymq.service.features.mqtt.store import MqttStore
from tallymq.txn.model.commands import RetainMqttMessage

SHARED_MESSAGES_MAX, SHARED_SIZE_MAX = MESSAGES_MAX // BATCH_CALLS_MAX, 4 << 10
"""A call up to these limits shares its frame with those of other connections."""
THROTTLED_S_MAX = 10.0
"""How long a message waits for a quota or an overload to pass. MQTT cannot ask a client to retry later."""
_BOUNDED_HEADERS = frozenset((QOS, RETAIN, CLIENT_ID))
_Call = Callable[[], Awaitable[object]]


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

    async def publish(self, principal: Principal, topic: str, messages: Sequence[Publication]) -> None:
        """Store messages in order. A retained one must be alone."""
        if RETAIN in messages[0].headers:
            (message,) = messages
            send = partial(self._core.simple.send, principal, [_record(topic, message)])
            await self._send_and_retain(principal, topic, message, send)
        elif len(messages) <= SHARED_MESSAGES_MAX and sum([each.size for each in messages]) <= SHARED_SIZE_MAX:
            await self._sends.submit((from_any_host(principal), topic), messages)
        else:
            await self._send((principal, topic), [messages])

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
            await self._send_and_retain(principal, topic, message, send)
        else:
            await self._throttled(send)

    async def _send_and_retain(self, principal: Principal, topic: str, message: Publication, send: _Call) -> None:
        encoded, token = msgpack.encode(message) if message.payload else b"", secrets.randbits(63)
        command = RetainMqttMessage(topic, message.name, encoded, 1_000 * (message.expiry_s or 0))
        await self._throttled(partial(self._reserve_and_send, principal, command, token, send))
        try:
            await self._throttled(partial(on_store, self._core, MqttStore.confirm_retained, principal, command, token))
        except Refused as refused:
            # The topic has the message, so the client must not be told that nothing happened.
            raise Refused(Error.OUTCOME_UNKNOWN, f"the message was not retained: {refused.name}") from refused

    async def _reserve_and_send(
        self, principal: Principal, command: RetainMqttMessage, token: int, send: _Call
    ) -> None:
        topic = command.topic
        size = len(command.message)
        is_full = await on_store(self._core, MqttStore.reserve_retained, principal, topic, command.name, size, token)
        try:
            # A deletion always passes. Beyond the quota, it goes without its empty message.
            if size or not is_full:
                await send()
        except Refused:
            with suppress(Refused):
                await on_store(self._core, MqttStore.cancel_retained, principal, topic, token)
            raise

    async def _send(self, target: tuple[Principal, str], calls: list[Sequence[Publication]]) -> None:
        principal, topic = target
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
