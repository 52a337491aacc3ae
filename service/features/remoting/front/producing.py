"""Sends and decisions.

No send is deduplicated: the server cannot tell a client's retry from an application that sends one message object
again. A repeated half message must be a new transaction, because a check may have rolled back the first.
"""

import secrets
from collections.abc import Iterable, Mapping

from tallymq.proto.broker_logic.reserved_groups import REMOTING_SUFFIX
from tallymq.proto.broker_logic.validation import CHECK_AFTER_MS_MAX, CHECK_AFTER_MS_MIN
from tallymq.service.core.api import Core
from tallymq.service.core.errors import Error, Refused
from tallymq.service.core.shares.time_slices import SLICE_S, TimeSlices
from tallymq.service.core.simple.model import Message
from tallymq.service.core.simple.reserved_decisions import Verdict
from tallymq.service.features.remoting.front.call import Answer, Call
from tallymq.service.features.remoting.front.checks import Checks
from tallymq.service.features.remoting.front.codes import Code, Rejected, Reply
from tallymq.service.features.remoting.front.consuming import Consuming
from tallymq.service.features.remoting.front.incoming import (
    CONSUMED,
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
from tallymq.service.features.remoting.front.tickets import Ticket, Tickets
from tallymq.service.features.remoting.front.topics import Topics

UNKNOWN, COMMIT, ROLLBACK = 0, 8, 12
COMMITS = {UNKNOWN: None, COMMIT: True, ROLLBACK: False}
IMMUNITY = "CHECK_IMMUNITY_TIME_IN_SECONDS"

_LONG_NAMES = {
    "a": "producerGroup", "b": "topic", "e": "queueId", "f": "sysFlag", "g": "bornTimestamp", "h": "flag",
    "i": "properties", "j": "reconsumeTimes", "l": "maxReconsumeTimes", "m": "batch", "ns": "ns",
    "d": "defaultTopicQueueNums",
}  # fmt: skip


class Producing:
    """Handles the sends and END_TRANSACTION."""

    def __init__(self, core: Core, checks: Checks, consuming: Consuming, topics: Topics) -> None:
        self._topics = topics
        self._tickets = Tickets(core)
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
            return _stored(call, properties, 0, 0, [0])
        await call.client.check_quota()
        topic = await self._topics.for_send(call, given)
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
        if (decision := call.number("commitOrRollback")) not in COMMITS:
            raise Rejected(Reply.ERROR, f"The decision {decision} is unknown.")
        verdict = Verdict(COMMITS[decision], call.is_set("fromTransactionCheck"), call.fields.get("msgId", ""))
        await self._simple.reserved_decisions.decide(call.principal, await self._transaction_id(call, verdict), verdict)
        return Answer()

    async def _transaction_id(self, call: Call, verdict: Verdict) -> str:
        if not call.number("tranStateTableOffset", 0):
            # A check carries the core's id, where applications do not see it.
            return call.fields.get("transactionId", "")
        ticket = Ticket(call.number("tranStateTableOffset"), call.number("commitLogOffset"))
        if found := self._tickets.recall(ticket):
            return found
        group = call.producer_group(call.fields.get("producerGroup", "")) + REMOTING_SUFFIX
        if found := await self._tickets.look_up(call.principal, group, ticket):
            return found
        if verdict.commit:
            self._simple.reserved_decisions.report_rejected_commit(group, verdict, error=Error.HANDLE_EXPIRED)
        raise Refused(Error.HANDLE_EXPIRED)

    async def _store(self, call: Call, sent: Sent, origin: Origin) -> Answer:
        if call.code == Code.SEND_BATCH or call.is_set("batch"):
            messages = await _batch(call, sent, origin)
        elif _is_half(call, sent):
            return await self._prepare(call, sent, origin)
        else:
            messages = [message_of(sent, origin)]
        queue, offset = await self._simple.send_to_queue(call.principal, messages, origin.queue)
        first = log_offset(queue, offset)
        return _stored(call, sent.properties, queue, offset, range(first, first + len(messages)))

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
        ticket, queue = self._tickets.issue(transaction_id), origin.queue % len(origin.topic.queue_shards)
        return _stored(call, properties, queue, ticket.queue_offset, [ticket.log_offset])


async def _batch(call: Call, sent: Sent, origin: Origin) -> list[Message]:
    messages, slices = [], TimeSlices(SLICE_S)
    for part in unbatched(sent.body):
        if _is_half(call, sent) or (_is_half(call, part) and CONSUMED.isdisjoint(part.properties)):
            raise Rejected(Reply.ILLEGAL_MESSAGE, "A batch cannot be transactional.")
        messages.append(message_of(part, origin))
        await slices.pause()
    return messages


def _is_half(call: Call, sent: Sent) -> bool:
    """A consumed message keeps TRAN_MSG. Only a new transaction adds the sender's own group."""
    properties = sent.properties
    if properties.get("TRAN_MSG") != "true":
        return False
    return properties.get("PGROUP") == call.fields.get("producerGroup") or CONSUMED.isdisjoint(properties)


def _stored(call: Call, properties: Mapping[str, str], queue: int, offset: int, log_offsets: Iterable[int]) -> Answer:
    ids = ",".join([offset_id(call.client.host, each) for each in log_offsets])
    place = {"msgId": ids, "queueId": str(queue), "queueOffset": str(offset)}
    return Answer(place | {"transactionId": properties.get("UNIQ_KEY", ""), "TRACE_ON": "false"})
