"""Stores the messages of a send or a prepare, in one frame per shard, and decides transactions.

Concurrent calls share a frame if each has one small message for the same queue and no request id. Each record of such a
frame has its own message id and is its own transaction. Concurrent decisions for a shard share a command.
`send_one`, `prepare_reserved` and the transactions of a batch share frames although they have request ids.
"""

from collections import Counter
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from random import Random
from typing import NamedTuple

from tallymq.proto import messaging_pb2
from tallymq.proto.broker_logic.errors import Error, Refused
from tallymq.proto.broker_logic.layout import may_favour
from tallymq.proto.broker_logic.model import Accepted, EncodedBatch, Frame, HalfFrame, Handle
from tallymq.proto.broker_logic.requests import request_of, with_window
from tallymq.proto.broker_logic.validation import check_text
from tallymq.proto.favoured_queues import FAVOUR_ABOVE_NODES, favoured_queue
from tallymq.proto.request_ids import REQUEST_ID_BYTES_MAX, fingerprint, spread_of
from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.forwarding.broker import STALE_TOPIC, ForwardingBroker
from tallymq.service.core.shares.refusals import cost_of
from tallymq.service.core.simple.coalescing import Coalescer
from tallymq.service.core.simple.deadlines import Deadlines
from tallymq.service.core.simple.errors import not_definite, outcomes, without_frames
from tallymq.service.core.simple.layouts import layouts_in_force, layouts_of, leaderless_shards
from tallymq.service.core.simple.model import MESSAGES_MAX, Message, Prepared, Sent
from tallymq.service.core.simple.placement import Part, place, place_repeatably
from tallymq.service.core.simple.records import encode_many_records, encode_records, joined, message_id
from tallymq.service.core.simple.shared_frames import FrameKey, SharedFrames, Single, Slot, as_batched
from tallymq.service.core.simple.tokens import Tokens
from tallymq.txn.model.answers import TopicInfo
from tallymq.txn.model.outcomes import HalfBatchStored, StoredBatch
from tallymq.txn.model.types import Coordinator, Identity, Participant, Request

ATTEMPTS_MAX = 4
RETRIED = STALE_TOPIC | {Error.FENCED, Error.DEADLINE_PASSED, Error.DEADLINE_TOO_FAR, Error.TOPIC_ORDER_CHANGED}
"""Errors after which a call that has stored nothing is placed and sent again, under a new identity."""
INQUIRY_AFTER_MS = 2_000
"""When a participant first asks for its coordinator. The participants of a failed or repeated prepare are rolled back
then, and hold back ordered keys until then. A slower coordinator is fenced, so the time doubles with each attempt."""
SHARED_RECORD_BYTES_MAX = 16 << 10
"""Small enough that a full batch of calls fits one frame."""
_INSTANCE_MAX = (1 << 64) - 1


class _Target(NamedTuple):
    """What the calls that share a frame have in common. `group` is empty for sends."""

    principal: Principal
    topic: str
    queue: int
    queue_count: int
    group: str = ""
    check_after_ms: int = 0


class _Verdict(NamedTuple):
    """What the decisions that share a command have in common."""

    principal: Principal
    group: str
    shard: int
    commit: bool


class Producer:
    """Sends, prepares and decides for all callers."""

    def __init__(self, forwarding: ForwardingBroker, tokens: Tokens, random: Random) -> None:
        self._forwarding = forwarding
        self._deadlines = Deadlines(forwarding)
        self._tokens = tokens
        self._random = random
        self._sends = Coalescer(self._publish_shared)
        self._prepares = Coalescer(self._prepare_shared)
        self._decisions = Coalescer(self._decide_shared)
        self._batched_decisions = Coalescer(self._decide_shared, per_iteration=True)
        self._shared_frames = SharedFrames(forwarding, self._deadlines)

    async def send(self, principal: Principal, messages: Sequence[Message], request_id: str) -> Sent:
        """Publish the messages. Raises Refused."""

        async def store(parts: list[Part], request: Request | None, _attempt: int) -> Sent:
            batch = _shareable(parts, request)
            if batch is None:
                return await self._publish(principal, parts, request)
            target = _Target(principal, batch.topic, batch.queue, batch.queue_count)
            accepted, position = await self._sends.submit(target, batch)
            return Sent([message_id(accepted.identity.instance, accepted.identity.sequence, position)], duplicate=False)

        return await self._store(principal, group="", messages=messages, request_id=request_id, store=store)

    async def send_to_queue(self, principal: Principal, messages: Sequence[Message], queue: int) -> tuple[int, int]:
        """Publish messages of one topic, and return the queue and offset of the first. Raises Refused."""

        async def store(parts: list[Part], _request: Request | None, _attempt: int) -> tuple[int, int]:
            batch = parts[0].batches[0]
            position = 0
            if _shareable(parts, request=None) is not None:
                target = _Target(principal, batch.topic, batch.queue, batch.queue_count)
                accepted, position = await self._sends.submit(target, batch)
            elif len(parts) == 1:
                frame = Frame(parts[0].batches, identity=self._deadlines.new_identity(batch.topic))
                accepted = await self._forwarding.publish(principal, frame)
            else:
                await self._publish(principal, parts, None)
                return batch.queue, 0
            return accepted.batches[0].queue, accepted.batches[0].first_offset + position

        return await self._store(principal, group="", messages=messages, request_id="", store=store, queue=queue)

    async def prepare(
        self,
        principal: Principal,
        group: str,
        messages: Sequence[Message],
        request_id: str,
        check_after_ms: int,
        *,
        in_batch: bool,
    ) -> Prepared:
        """Prepare the messages as one transaction. Raises Refused."""

        async def store(parts: list[Part], request: Request | None, attempt: int) -> Prepared:
            inquiry_after_ms = INQUIRY_AFTER_MS * 2**attempt
            alone = partial(self._prepare, principal, group, parts, request, check_after_ms, inquiry_after_ms)
            if request is not None and len(messages) == 1:
                (only,) = parts[0].batches
                key = FrameKey(principal, group, check_after_ms, parts[0].shard, only.topic, only.queue_count)
                may_share = in_batch and _shareable(parts, request=None) is not None
                return await self._prepare_single(key, Single(only, as_batched(request)), alone, may_share=may_share)
            batch = _shareable(parts, request)
            if batch is None:
                return await alone()
            target = _Target(principal, batch.topic, batch.queue, batch.queue_count, group, check_after_ms)
            accepted, position = await self._prepares.submit(target, batch)
            return self._prepared(group, Slot(accepted, position, duplicate=False))

        return await self._store(principal, group, messages, request_id, store, in_batch=in_batch)

    async def _prepare_single(
        self, key: FrameKey, single: Single, alone: Callable[[], Awaitable[Prepared]], *, may_share: bool
    ) -> Prepared:
        """Prepare one message once, whether an earlier attempt has stored it alone or in a shared frame."""
        if may_share and (slot := await self._shared_frames.store_in_batch(key, single)):
            return self._prepared(key.group, slot)
        try:
            return await alone()
        except Refused as error:
            if error.name != Error.REQUEST_ID_REUSED:
                raise
        return self._prepared(key.group, await self._shared_frames.store_alone(key, single))

    def _prepared(self, group: str, slot: Slot) -> Prepared:
        identity = slot.accepted.identity
        own_id = message_id(identity.instance, identity.sequence, slot.position)
        transaction_id = self._tokens.transaction_id(group, _handle(slot.accepted, slot.position))
        return Prepared(transaction_id, own_id, [own_id], slot.duplicate)

    async def send_one(self, principal: Principal, message: Message, request_id: str) -> str:
        """Publish a message once, and return its id. Raises Refused."""
        slot = await self._store_one(principal, message, request_id, group="", producer=None, check_after_ms=0)
        return message_id(slot.accepted.identity.instance, slot.accepted.identity.sequence, slot.position)

    async def prepare_reserved(
        self,
        principal: Principal,
        group: str,
        producer: str,
        message: Message,
        request_id: str,
        check_after_ms: int,
        queue: int | None,
    ) -> str:
        """Prepare a message once in a reserved group, and return the transaction id. Raises Refused."""
        slot = await self._store_one(principal, message, request_id, group, producer, check_after_ms, queue)
        return self._prepared(group, slot).transaction_id

    async def _store_one(
        self,
        principal: Principal,
        message: Message,
        request_id: str,
        group: str,
        producer: str | None,
        check_after_ms: int,
        queue: int | None = None,
    ) -> Slot:
        """Store a message once. It may share its frame with others."""
        check_text(request_id, 1, REQUEST_ID_BYTES_MAX, "request_id")

        async def store(parts: list[Part], request: Request | None, _attempt: int) -> Slot:
            assert request is not None
            (batch,) = parts[0].batches
            key = FrameKey(
                principal=principal,
                group=group,
                check_after_ms=check_after_ms,
                shard=parts[0].shard,
                topic=batch.topic,
                queue_count=batch.queue_count,
                queue=batch.queue,
                producer=producer,
            )
            if _shareable(parts, request=None) is None:
                return await self._shared_frames.store_alone(key, Single(batch, request))
            return await self._shared_frames.store(key, Single(batch, request))

        return await self._store(principal, group, [message], request_id, store, queue)

    async def decide(self, principal: Principal, transaction_id: str, *, commit: bool, in_batch: bool = False) -> None:
        """Commit or roll back a transaction. Raises Refused."""
        group, handle = self._tokens.transaction(transaction_id)
        decisions = self._batched_decisions if in_batch else self._decisions
        is_done, _ = await decisions.submit(_Verdict(principal, group, handle.shard, commit), handle)
        if not is_done:
            await self._forwarding.decide(principal, group, [handle], commit=commit)

    async def _decide_shared(self, verdict: _Verdict, handles: list[Handle]) -> bool:
        """Return whether all were decided. If not, each caller must repeat its decision alone to learn its outcome."""
        try:
            await self._forwarding.decide(verdict.principal, verdict.group, handles, commit=verdict.commit)
        except Refused as error:
            if error.row.retryable or len(handles) == 1:
                raise
            return False
        return True

    async def _publish_shared(self, target: _Target, batches: list[EncodedBatch]) -> Accepted[StoredBatch]:
        frame = Frame([joined(batches)], identity=self._deadlines.new_identity(target.topic))
        return await self._forwarding.publish(target.principal, frame)

    async def _prepare_shared(self, target: _Target, batches: list[EncodedBatch]) -> Accepted[HalfBatchStored]:
        identity = self._deadlines.new_identity(target.topic)
        frame = HalfFrame([joined(batches)], target.group, identity, check_after_ms=target.check_after_ms)
        return await self._forwarding.prepare(target.principal, frame)

    async def _store[Result](
        self,
        principal: Principal,
        group: str,
        messages: Sequence[Message],
        request_id: str,
        store: Callable[[list[Part], Request | None, int], Awaitable[Result]],
        queue: int | None = None,
        *,
        in_batch: bool = False,
    ) -> Result:
        """Store the messages, and keep it cheap to refuse a caller that ignores retry times."""
        refusals = self._forwarding.pools.refusals
        try:
            # Only a large call is worth refusing from memory, which misses a limit that was just raised.
            if refusals.is_over_budget(principal.name) and _cost(messages) > 1:
                message_counts = Counter([message.topic for message in messages])
                self._forwarding.known_waits.check(principal.name, message_counts)
            return await self._place_and_store(principal, group, messages, request_id, store, queue)
        except Refused as error:
            if in_batch:
                # A delay would hold up the batch's other results. See `SimpleBroker.delay_refused_batch`.
                raise
            raise await refusals.delayed(principal.name, error, _cost(messages)) from None

    async def _place_and_store[Result](
        self,
        principal: Principal,
        group: str,
        messages: Sequence[Message],
        request_id: str,
        store: Callable[[list[Part], Request | None, int], Awaitable[Result]],
        queue: int | None,
    ) -> Result:
        """Validate and place the messages, then `store` them. `group` is empty for a send."""
        now_ms = self._forwarding.directory.clock_ms()
        is_long = len(messages) > MESSAGES_MAX
        records = await encode_many_records(messages, now_ms) if is_long else encode_records(messages, now_ms)
        request = _request(request_id, group, messages, records) if request_id else None
        # Independent of the content, so that a request id that is reused for the same topic meets its first use.
        spread = spread_of(request_id) if request_id else self._random.getrandbits(64)
        names = dict.fromkeys([message.topic for message in messages])
        layouts = layouts_of(messages)
        attempt = 0
        while True:
            topics = {name: await self._forwarding.topic(principal, name) for name in names}
            try:
                windowed = None if request is None else with_window(request, topics.values())
                if queue is not None:
                    parts = place(messages, records, topics, spread, queue)
                elif request:
                    parts = place_repeatably(messages, records, topics, spread, layouts_in_force(layouts, topics))
                else:
                    parts = self._place_freely(messages, records, topics, spread)
                return await store(parts, windowed, attempt)
            except Refused as error:
                attempt += 1
                self._deadlines.learn(names, error)
                if error.name not in RETRIED or not error.row.definite or attempt == ATTEMPTS_MAX:
                    raise without_frames(error) from None
            for name in names:
                self._forwarding.directory.forget(name)

    def _place_freely(
        self, messages: Sequence[Message], records: Sequence[bytes], topics: Mapping[str, TopicInfo], spread: int
    ) -> list[Part]:
        """Place a call that has no request id, so that no retry needs to find it."""
        directory = self._forwarding.directory
        parts = place(messages, records, topics, spread, self._favoured_queue(messages, topics))
        if all(directory.leader(part.shard) for part in parts):
            return parts
        avoided = frozenset([shard for topic in topics.values() for shard in leaderless_shards(topic, directory)])
        # A new number, because the ones that led here would select only some of the other queues.
        return place(messages, records, topics, self._random.getrandbits(64), avoided=avoided)

    def _favoured_queue(self, messages: Sequence[Message], topics: Mapping[str, TopicInfo]) -> int | None:
        """Return the queue for a call with one topic and no keys, if the cluster is large enough to favour one."""
        directory = self._forwarding.directory
        topic = topics[messages[0].topic]
        if len(topics) > 1 or not may_favour(topic) or any(message.key for message in messages):
            return None
        if len(directory.connected_nodes()) <= FAVOUR_ABOVE_NODES:
            return None
        shards = topic.queue_shards
        return favoured_queue(self._random.randrange(len(shards)), shards, directory.leader, directory.clock_ms())

    async def _publish(self, principal: Principal, parts: list[Part], request: Request | None) -> Sent:
        frames = [
            Frame(
                part.batches,
                identity=self._deadlines.new_identity(part.batches[0].topic),
                request=_request_of_part(request, part),
            )
            for part in parts
        ]
        results = await outcomes([self._forwarding.publish(principal, frame) for frame in frames])
        identities: list[Identity] = []
        errors: list[Refused] = []
        stored = 0
        for part, frame, result in zip(parts, frames, results, strict=True):
            if isinstance(result, Refused):
                errors.append(result)
            else:
                identities.append(result.identity)
                # A duplicate comes back with the identity of the frame that first stored it.
                if result.identity == frame.identity:
                    stored += len(part.messages)
        # Only the first error is reported. It must not claim that nothing happened if another frame may be stored.
        if errors and (stored or (errors[0].row.definite and not all(error.row.definite for error in errors))):
            count = sum([len(part.messages) for part in parts])
            raise not_definite(errors[0], f"at least {stored} of {count} messages were stored")
        if errors:
            raise errors[0]
        return Sent(_message_ids(parts, identities), duplicate=not stored)

    async def _prepare(
        self,
        principal: Principal,
        group: str,
        parts: list[Part],
        request: Request | None,
        check_after_ms: int,
        inquiry_after_ms: int,
    ) -> Prepared:
        """Store the participants, then the coordinator, which is the first part and lists them."""
        first, *others = parts
        identity = self._deadlines.new_identity(first.batches[0].topic)
        named = Coordinator(first.shard, identity.instance, identity.sequence, identity.deadline_ms)
        frames = [
            HalfFrame(
                part.batches, group, _nth_identity(identity, nth), check_after_ms=inquiry_after_ms, coordinator=named
            )
            for nth, part in enumerate(others, 1)
        ]
        participants: list[Participant] = []
        for result in await outcomes([self._forwarding.prepare(principal, frame) for frame in frames]):
            if isinstance(result, Refused):
                raise result
            participants += [Participant(result.shard, half.index, half.batch) for half in result.batches]
        listed = tuple(participants)
        frame = HalfFrame(
            first.batches, group, identity, request=request, check_after_ms=check_after_ms, participants=listed
        )
        accepted = await self._forwarding.prepare(principal, frame)
        if others and accepted.shard != first.shard:
            # The topic was recreated elsewhere, so the participants name the wrong shard and will be rolled back.
            if accepted.identity == identity:
                await self._forwarding.decide(principal, group, [_handle(accepted)], commit=False)
            raise Refused(Error.QUEUE_COUNT_CHANGED, "a topic of the transaction was recreated")
        ids = _message_ids(parts, [_nth_identity(accepted.identity, nth) for nth in range(len(parts))])
        transaction_id = self._tokens.transaction_id(group, _handle(accepted))
        return Prepared(transaction_id, ids[0], ids, duplicate=accepted.identity != identity)


def _cost(messages: Sequence[Message]) -> int:
    return cost_of(len(messages), sum([len(message.body) for message in messages]))


def _shareable(parts: list[Part], request: Request | None) -> EncodedBatch | None:
    """Return a call's only batch if it may share a frame with those of other calls."""
    if request is not None or len(parts) > 1 or len(parts[0].messages) > 1:
        return None
    (batch,) = parts[0].batches
    return None if batch.delivery_times_ms or len(batch.records) > SHARED_RECORD_BYTES_MAX else batch


def _request(request_id: str, group: str, messages: Sequence[Message], records: Sequence[bytes]) -> Request:
    content = []
    for message, encoded in zip(messages, records, strict=True):
        record = messaging_pb2.Record.FromString(encoded)
        if message.derived_from:
            # The headers of a derived id come last. They depend on the time, so a retry has others.
            del record.headers[len(message.headers) :]
        content.append((message.topic, record))
    return request_of(request_id, fingerprint(group, content))


def _request_of_part(request: Request | None, part: Part) -> Request | None:
    """Give each further frame on a shard a request id of its own. No caller's id contains a zero byte."""
    if request is None or part.number == 0:
        return request
    return Request(f"{request.id}\0{part.number}", request.fingerprint, request.window_ms)


def _nth_identity(identity: Identity, nth: int) -> Identity:
    """Return the identity of a transaction's nth frame, given that of its coordinator, which is frame 0.

    It is derived so that a retry, which learns only the coordinator's identity, can return all message ids. Instances
    are random, so their neighbours are as unique as they are.
    """
    # Wrap around to 1, because instance 0 means that a frame has no identity.
    instance = (identity.instance - 1 + nth) % _INSTANCE_MAX + 1
    return Identity(instance, identity.sequence, identity.deadline_ms)


def _handle(accepted: Accepted[HalfBatchStored], position: int = 0) -> Handle:
    half = next(each for each in accepted.batches if position < each.first_position + each.count)
    record = position - half.first_position
    identity = accepted.identity
    return Handle(accepted.shard, half.index, half.batch, record, identity.instance, identity.sequence)


def _message_ids(parts: Sequence[Part], identities: Sequence[Identity]) -> list[str]:
    ids = {
        index: message_id(identity.instance, identity.sequence, position)
        for part, identity in zip(parts, identities, strict=True)
        for position, index in enumerate(part.messages)
    }
    return [ids[index] for index in range(len(ids))]
