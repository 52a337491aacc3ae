"""Sends and decisions.

No send is deduplicated: the server cannot tell a client's retry from an application that sends one message object
again. A repeated half message must be a new transaction, because a check may have rolled back the first.
"""

from __future__ import annotations

import secrets

import structlog

from tallymq.proto.broker_logic.reserved_groups import REMOTING_SUFFIX
from tallymq.proto.broker_logic.validation import CHECK_AFTER_MS_MAX, CHECK_AFTER_MS_MIN
from tallymq.service.core.api import Core
from tallymq.service.core.errors import Error, Refused
from tallymq.service.features.remoting.front.call import Answer, Call
from tallymq.service.features.remoting.front.checks import Checks
from tallymq.service.features.remoting.front.codes import Code, Rejected, Reply
from tallymq.service.features.remoting.front.consuming import Consuming
from tallymq.service.features.remoting.front.incoming import (
    Origin,
    Sent,
    message_of,
    number_of,
    plain,
    properties_of,
    unbatched,
)
from tallymq.service.features.remoting.front.names import RETRY
from tallymq.service.features.remoting.front.outgoing import log_offset, offset_id

UNKNOWN, COMMIT, ROLLBACK = 0, 8, 12
IMMUNITY = "CHECK_IMMUNITY_TIME_IN_SECONDS"

_LONG_NAMES = {
    "a": "producerGroup", "b": "topic", "e": "queueId", "f": "sysFlag", "g": "bornTimestamp", "h": "flag",
    "i": "properties", "j": "reconsumeTimes", "l": "maxReconsumeTimes", "m": "batch", "ns": "ns",
}  # fmt: skip

log = structlog.get_logger("tallymq.service.features.remoting.front")


class Producing:
    """Handles the sends and END_TRANSACTION."""

    def __init__(self, core: Core, checks: Checks, consuming: Consuming) -> None:
        self._core = core
        self._simple = core.simple
        self._checks = checks
        self._consuming = consuming

    async def send(self, call: Call) -> Answer:
        """Store a message, a batch or a half message in the queue that the client has chosen."""
        if call.code != Code.SEND_WITH_LONG_NAMES:
            short = call.fields
            call = call._replace(fields={name: short[each] for each, name in _LONG_NAMES.items() if each in short})
        given, properties = call.fields.get("topic", ""), properties_of(call.fields.get("properties", ""))
        if given.startswith(RETRY):
            await self._consuming.send_copy_back(call, given.removeprefix(RETRY), properties)
            return _stored(call, 0, 0, 1)
        await call.client.check_quota()
        topic = await self._core.forwarding.topic(call.principal, call.topic(given))
        queue, now_ms = max(call.number("queueId", 0), 0), self._core.forwarding.directory.clock_ms()
        origin = Origin(topic, queue, call.principal.source, call.number("bornTimestamp", 0), now_ms)
        body = plain(call.body, call.number("sysFlag", 0))
        budget, grown = self._core.pools.request_bytes, len(body) - len(call.body)
        if grown <= 0:
            return await self._store(call, Sent(properties, body, call.number("flag", 0)), origin)
        with budget.hold(call.principal.name, grown):
            return await self._store(call, Sent(properties, body, call.number("flag", 0)), origin)

    async def end_transaction(self, call: Call) -> Answer:
        """Commit or roll back. The client waits for no reply, so a check repairs a decision that is lost."""
        identifier, decision = call.fields.get("transactionId", ""), call.number("commitOrRollback")
        if decision not in (UNKNOWN, COMMIT, ROLLBACK):
            raise Rejected(Reply.ERROR, f"The decision {decision} is unknown.")
        try:
            if decision != UNKNOWN:
                await (self._simple.commit if decision == COMMIT else self._simple.rollback)(call.principal, identifier)
        except Refused as error:
            if error.name in (Error.ALREADY_COMMITTED, Error.ALREADY_ROLLED_BACK):
                group = self._simple.group_of_transaction(identifier)
                log.warning("a producer contradicted a decision", group=group, error=error.name, detail=error.detail)
            raise
        return Answer()

    async def _store(self, call: Call, sent: Sent, origin: Origin) -> Answer:
        is_batch = call.code == Code.SEND_BATCH or call.fields.get("batch") == "true"
        if not is_batch and _is_half(sent):
            return await self._prepare(call, sent, origin)
        parts = list(unbatched(sent.body)) if is_batch else [sent]
        if is_batch and any(map(_is_half, (sent, *parts))):
            raise Rejected(Reply.ILLEGAL_MESSAGE, "A batch cannot be transactional.")
        messages = [message_of(each, origin) for each in parts]
        return _stored(call, *await self._simple.send_to_queue(call.principal, messages, origin.queue), len(parts))

    async def _prepare(self, call: Call, sent: Sent, origin: Origin) -> Answer:
        properties, message = sent.properties, message_of(sent, origin, is_half=True)
        given = properties.get("PGROUP") or call.fields.get("producerGroup", "")
        group = call.producer_group(given) + REMOTING_SUFFIX
        if "UNIQ_KEY" not in properties:
            raise Rejected(Reply.ILLEGAL_MESSAGE, "A half message needs its id, the property UNIQ_KEY.")
        after_ms = 1_000 * number_of(properties.get(IMMUNITY, "0"), IMMUNITY)
        transaction_id = await self._simple.prepare_reserved(
            call.principal,
            self._checks.producer_of(call.client),
            message,
            request_id=secrets.token_hex(16),
            check_after_ms=min(max(after_ms, CHECK_AFTER_MS_MIN), CHECK_AFTER_MS_MAX) if after_ms > 0 else 0,
            group=group,
            queue=origin.queue,
        )
        self._checks.open(call, given, has_prepared=True)
        return _stored(call, origin.queue % len(origin.topic.queue_shards), 0, 1, transactionId=transaction_id)


def _is_half(sent: Sent) -> bool:
    return sent.properties.get("TRAN_MSG") == "true"


def _stored(call: Call, queue: int, offset: int, count: int, **more: str) -> Answer:
    ids = ",".join([offset_id(call.client.host, log_offset(queue, offset + nth)) for nth in range(count)])
    return Answer({"msgId": ids, "queueId": str(queue), "queueOffset": str(offset), "TRACE_ON": "false", **more})
